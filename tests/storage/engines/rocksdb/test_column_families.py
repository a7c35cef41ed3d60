"""The two column families: one key space for writes, and flushed together."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

pytest.importorskip("rocksdict")

from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb.table_files import TableFiles
from dualmode.storage.layout import RECORDS_FROM
from dualmode.storage.mvcc import rows

ENTRIES_IN_MEMORY = "rocksdb.num-entries-active-mem-table"
#: On both sides of the boundary, and at it.
KEYS = st.binary(max_size=2) | st.sampled_from([b"Q\xff", b"R", b"R\0", b"S"])


def test_the_records_column_family_starts_at_the_prefix_of_revision_rows() -> None:
    """The backend routes keys from RECORDS_FROM on to a second column family, which is meant for the MVCC records."""
    assert RECORDS_FROM == rows.REVISION


def test_flushing_one_family_flushes_both(tmp_path: Path) -> None:
    """RocksDB flushes both for every trigger except the binding's own flush method, which dualmode does not use."""
    backend = Backend.open(tmp_path / "store")
    database: Any = backend._engine._database
    for flush in (
        backend.flush,
        lambda: backend.compact(b"K", b"L"),
        lambda: backend.compact(b"R", b"S"),
        lambda: backend.load([[(b"K", b"loaded")]]),
    ):
        batch = backend.new_batch()
        batch.put(b"K", b"")
        batch.put(b"R", b"")
        backend.write(batch)
        families = database.main, database.records
        assert [family.property_int_value(ENTRIES_IN_MEMORY) for family in families] == [1, 1]
        flush()
        assert [family.property_int_value(ENTRIES_IN_MEMORY) for family in families] == [0, 0]
    backend.close()


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None, max_examples=60)
@given(st.dictionaries(KEYS, st.binary(max_size=2)), KEYS, KEYS, st.integers(0, 5), KEYS, KEYS)
def test_families_are_written_together_and_scanned_separately(
    tmp_path_factory: pytest.TempPathFactory,
    content: dict[bytes, bytes],
    low: bytes,
    high: bytes,
    limit: int,
    deleted_low: bytes,
    deleted_high: bytes,
) -> None:
    """Keys from RECORDS_FROM on are in a second column family. A batch may span both, but a scan stays in one."""
    assume(not low < RECORDS_FROM < high)
    backend = Backend.open(tmp_path_factory.mktemp("families") / "store")
    batch = backend.new_batch()
    for key, value in content.items():
        batch.put(key, value)
    backend.write(batch)
    view = backend.view((low, high))
    batch = backend.new_batch()
    if deleted_low < deleted_high:
        batch.delete_range(deleted_low, deleted_high)
    batch.delete(high)
    backend.write(batch)
    before = [row for row in sorted(content.items()) if low <= row[0] < high]
    assert view.rows(low, high, limit) == (before[:limit] if limit else before)
    assert list(view.scan(low, high)) == before
    remaining = [row for row in before if not deleted_low <= row[0] < deleted_high]
    assert backend.rows(low, high, limit) == (remaining[:limit] if limit else remaining)
    assert list(backend.keys(low, high)) == [key for key, _ in remaining]
    assert backend.count(low, high) == len(remaining)
    assert backend.get_many([key for key, _ in before]) == [dict(remaining).get(key) for key, _ in before]
    assert [backend.get_once(key) for key, _ in before] == [dict(remaining).get(key) for key, _ in before]
    view.close()
    backend.close()


def test_every_table_file_has_the_format_that_all_releases_read(tmp_path: Path) -> None:
    """RocksDB's default rises with its version, and an older RocksDB calls a newer table corrupt."""
    backend = Backend.open(tmp_path / "store")
    batch = backend.new_batch()
    batch.put(b"K", b"")
    batch.put(b"R", b"")
    backend.write(batch)
    backend.close()
    table = TableFiles(tmp_path)
    table.put_all([(b"L", b"")])
    table.finish()
    files = [*(tmp_path / "store").glob("*.sst"), *map(Path, table.paths)]
    # A table ends with its format version and a magic number of 8 bytes.
    assert [int.from_bytes(file.read_bytes()[-12:-8], "little") for file in files] == [5, 5, 5, 5]
