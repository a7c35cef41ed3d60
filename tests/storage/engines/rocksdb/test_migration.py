"""The migration of stores that have records in the main column family. `tests/system/formats` also kills it."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

pytest.importorskip("rocksdict")

from rocksdict import WriteBatch

from dualmode.errors import CorruptionError, NoSpaceError, StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb.migration import needs_migration
from dualmode.storage.engines.rocksdb.options import flush_atomically, open_families
from dualmode.storage.layout import FORMAT, RECORDS_FROM
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store

Rows = dict[bytes, bytes]
Writer = Callable[[Path, Rows], None]


@pytest.fixture(scope="module")
def content(tmp_path_factory: pytest.TempPathFactory) -> Rows:
    """All rows of a store with small and large records, overwrites and deletions."""
    store, random = Store(Backend.open(tmp_path_factory.mktemp("current") / "store")), Random(1)
    for number in range(40):
        store.begin_batch()
        store.put(b"key%d" % (number % 7), random.randbytes(20_000 if number % 9 == 0 else 500))
        if number % 5 == 0:
            store.delete_range(b"key3")
        store.end_batch(number + 1, 1)
    found = dict(store.backend.scan(b"", b"\xff"))
    store.backend.close()
    return found


def write_single_family(directory: Path, content: Rows, found_format: int = 2) -> None:
    """Write the store as formats 1 and 2 did."""
    main = open_families(directory, read_only=False).main
    batch = WriteBatch(raw_mode=True)
    for row, value in content.items():
        batch.put(row, bytes([found_format]) + value[1:] if row == rows.STATE else value)
    main.write(batch)
    main.close()


def write_mixed(directory: Path, content: Rows, boundary_index: int = 20) -> None:
    """Write the store as the first release of format 3 left an upgraded one: 20 records stay in the main family."""
    records = [row for row in content if row >= RECORDS_FROM]
    families = open_families(directory, read_only=False)
    families.create_missing()
    for row, value in content.items():
        (families.records if row >= records[20] else families.main).put(row, value)
    families.marks.put(b"boundary", records[boundary_index])
    flush_atomically(families.marks)


def write_past_boundary(directory: Path, content: Rows) -> None:
    """Write a store to which a format 2 release added records after the boundary had been chosen."""
    write_mixed(directory, content, boundary_index=10)


def assert_migrates_to(directory: Path, content: Rows) -> None:
    backend = Backend.open(directory)
    assert dict(backend.scan(b"", b"\xff")) == content
    backend.close()
    assert not needs_migration(open_families(directory, read_only=True))


def format_of(directory: Path) -> int:
    return int(open_families(directory, read_only=True).main.get(rows.STATE)[0])


@pytest.mark.parametrize("write", [write_single_family, write_mixed, write_past_boundary])
def test_opening_an_old_store_moves_all_records_to_the_records_column_family(
    tmp_path: Path, content: Rows, write: Writer
) -> None:
    """The old layouts have all records in the main column family, or have them split between the two."""
    write(tmp_path, content)
    assert_migrates_to(tmp_path, content)


def test_a_record_copied_by_an_interrupted_migration_and_compacted_since_does_not_reappear(
    tmp_path: Path, content: Rows
) -> None:
    """The extra record is only in the new column family. The main family is authoritative for its revision."""
    write_mixed(tmp_path, content)
    families = open_families(tmp_path, read_only=False)
    families.records.put(rows.revision_row(1, 0), b"copied by an interrupted migration")
    flush_atomically(families.marks)
    families.release()
    assert_migrates_to(tmp_path, content)


def test_without_free_space_the_store_keeps_its_format(
    tmp_path: Path, content: Rows, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_single_family(tmp_path, content)
    with monkeypatch.context() as patched:
        patched.setattr(os, "statvfs", lambda _: os.statvfs_result((1, 1, 10**9, 0, 1000, 0, 0, 0, 0, 255)))
        with pytest.raises(NoSpaceError, match="bytes of free space are needed and 1000 are available"):
            Backend.open(tmp_path)
    assert format_of(tmp_path) == 2
    assert_migrates_to(tmp_path, content)


def test_a_damaged_record_stops_the_migration_before_anything_is_deleted(tmp_path: Path, content: Rows) -> None:
    write_single_family(tmp_path, content)
    (table,) = tmp_path.glob("*.sst")
    data = bytearray(table.read_bytes())
    data[data.index(content[rows.revision_row(16, 0)][-100:])] ^= 1
    table.write_bytes(data)
    with pytest.raises(CorruptionError, match=table.name):
        Backend.open(tmp_path)
    assert table.read_bytes() == data


def test_an_unmigrated_store_does_not_look_empty_to_a_reader(tmp_path: Path, content: Rows) -> None:
    """A read-only open cannot migrate the old layout, so reading records raises instead of finding none."""
    write_single_family(tmp_path, content)
    backend = Backend.open(tmp_path, read_only=True)
    assert Store(backend).applied_index == 40
    with pytest.raises(StorageError, match="start the member once"):
        backend.rows(*rows.RECORDS)
    backend.close()


def test_a_newer_format_is_refused_and_not_modified(tmp_path: Path, content: Rows) -> None:
    write_single_family(tmp_path, content, FORMAT + 1)
    with pytest.raises(StorageError, match="use the release that wrote it"):
        Backend.open(tmp_path)
    assert open_families(tmp_path, read_only=True).records is None
