"""The compactor keeps up with writes, and reclaims the garbage that RocksDB leaves in blob files."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest
import trio
import trio.lowlevel
import trio.testing

from dualmode.member.maintenance.compaction import CompactionPace, Compactor
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.compaction import CompactionBounds
from dualmode.storage.mvcc.store import Store

VALUE_BYTES = 100_000


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    """A store in which one live value keeps a blob file with 19 compacted ones on disk."""
    store, rng = Store(Backend.open(tmp_path / "store")), Random(1)
    store.begin_batch()
    for _ in range(20):
        store.put(b"key", rng.randbytes(VALUE_BYTES))
    store.compact(store.revision)
    store.end_batch(1, 1)
    store.backend.flush()
    while not store.compaction_step(100):
        pass
    yield store.backend
    store.backend.close()


async def run_inline(work: Callable[[], None]) -> None:
    work()


@pytest.mark.parametrize(("garbage_bytes", "values_on_disk"), [(10 * VALUE_BYTES, 1), (20 * VALUE_BYTES, 20)])
@pytest.mark.rocksdb
async def test_blob_files_are_rewritten_only_if_compacted_values_exceed_the_garbage_limit(
    backend: Backend, autojump_clock: trio.testing.MockClock, garbage_bytes: int, values_on_disk: int
) -> None:
    """The fixture's RocksDB blob file holds one live value and 19 that were compacted away."""
    store = Store(backend, compaction_bounds=CompactionBounds(garbage_bytes=garbage_bytes))
    expected = store.hash_by_revision()
    compactor = Compactor(
        store,
        CompactionPace(100, 0),
        until_writable=trio.lowlevel.checkpoint,
        run_blocking=run_inline,
        store_guard=trio.Lock(),
    )
    with trio.move_on_after(60):
        await compactor.run()
    assert sum(path.stat().st_size for path in backend.directory.glob("*.blob")) // VALUE_BYTES == values_on_disk
    assert store.hash_by_revision() == expected


@pytest.mark.rocksdb
def test_blob_files_are_not_rewritten_without_disk_space_for_the_copy(backend: Backend) -> None:
    """A rewrite copies the live values, here one of VALUE_BYTES, out of RocksDB blob files that are mostly garbage."""
    compaction = Store(backend, compaction_bounds=CompactionBounds(garbage_bytes=0)).compaction
    assert compaction.wants_rewrite(free_bytes=lambda: 3 * VALUE_BYTES)
    assert not compaction.wants_rewrite(free_bytes=lambda: VALUE_BYTES)


@pytest.mark.parametrize(
    ("written_rows", "backlog_seconds", "steps"), [(200, 0.1, 1), (0, 9, 1), (-50, 9, 1), (200, 9, 4), (10**6, 9, 10)]
)
def test_a_compaction_with_a_backlog_takes_more_steps_between_pauses_to_outpace_writes(
    written_rows: int, backlog_seconds: float, steps: int
) -> None:
    """With more than 0.5 s of work left, a compaction scans twice the rows that were written, up to 1000."""
    pace = CompactionPace(1000, 0)
    assert pace.rows == 100
    assert pace.steps(written_rows, backlog_seconds) == steps


def test_values_that_store_format_1_stored_twice_do_not_count_as_garbage(backend: Backend) -> None:
    """A rewrite of the blob files does not remove them, so it would be repeated after every compaction."""
    store = Store(backend, compaction_bounds=CompactionBounds(garbage_bytes=0))
    batch = backend.new_batch()
    batch.put(rows.HEAD + b"key", store.get(b"key") or b"")
    backend.write(batch)
    backend.compact(*rows.RECORDS)
    assert not store.compaction.wants_rewrite(free_bytes=lambda: 100 * VALUE_BYTES)
