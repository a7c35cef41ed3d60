"""Incremental compaction compared with the model, with and without range deletions and the survivor cache."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.compaction import COMPACTION_RANGE_ROWS, CompactionBounds
from dualmode.storage.mvcc.store import EMPTY_STORE_BYTES, Store
from tests.storage.full_disk import full_disk
from tests.storage.mvcc.model import Model

KEYS = [b"a", b"a\x00", b"a\x00\xff", b"b", b"c"]


def write_random_batch(store: Store, model: Model, rng: random.Random) -> None:
    store.begin_batch()
    for _ in range(rng.randrange(1, 40)):
        key = rng.choice(KEYS)
        store.begin_transaction()
        model.begin()
        for _ in range(rng.choice((1, 1, 1, 2, 3))):  # now and then a key is written twice at one revision
            if rng.random() < 0.25:
                store.delete_range(key)
                model.delete_range(key, b"")
            else:
                value = b"v" * rng.randrange(9)
                store.put(key, value)
                model.put(key, value, 0)
        store.commit_transaction()
        model.commit()
    if rng.random() < 0.5 and model.revision > max(model.compacted, 1):
        revision = rng.randrange(max(model.compacted, 1) + 1, model.revision + 1)
        store.compact(revision)
        model.compact(revision)
    store.end_batch(store.applied_index + 1, 1)


def assert_matches_model(store: Store, model: Model) -> None:
    records = model.records()
    found = [(row[1:], record) for row, record in store.backend.rows(b"R", b"S")]
    assert found == [(name, record) for _, _, name, record in records]
    assert store.total_size - EMPTY_STORE_BYTES == sum(len(name) + len(record) + 16 for _, _, name, record in records)
    assert store.state.record_count == len(records)
    assert store.backend.count(b"H", b"I") == len(records)
    assert store.hash_by_revision().hash == model.hash(model.revision)


@pytest.mark.slow
@pytest.mark.parametrize("range_rows", [2, 4, 1000])
@pytest.mark.parametrize("memory_bytes", [0, 2_000, 1_000_000])
def test_the_remaining_rows_match_the_model(tmp_path: Path, range_rows: int, memory_bytes: int) -> None:
    """Random writes, partial compactions, full disks and restarts leave the same records as an in-memory model.

    `range_rows` is the shortest run that is deleted as a range, and `memory_bytes` the compaction's cache size.
    """
    bounds = CompactionBounds(range_rows=range_rows, memory_bytes=memory_bytes, ranges_in_memory=3)
    rng = random.Random(range_rows * 7 + memory_bytes)
    backend = Backend.open(tmp_path / "store")
    store, model = Store(backend, compaction_bounds=bounds), Model()
    flushes = 0
    for _ in range(80):
        write_random_batch(store, model, rng)
        for _ in range(rng.randrange(6)):
            if rng.random() < 0.2:
                with full_disk(backend), suppress(NoSpaceError):
                    store.compaction_step(rng.randrange(1, 25))
            store.compaction_step(rng.randrange(1, 25))
            if store.compaction.wants_flush:
                backend.flush()
                store.compaction.flushed()
                flushes += 1
        if rng.random() < 0.2:  # simulate a restart: rows remain, caches are lost
            store = Store(backend, compaction_bounds=bounds)
        if rng.random() < 0.3:
            while not store.compaction_step(rng.randrange(1, 50)):
                pass
            assert_matches_model(store, model)
    assert (flushes > 0) == (range_rows < 1000)
    backend.close()


def ten_large_versions(directory: Path, **bounds: int) -> Store:
    """Create a store with ten large versions of one key, and schedule a compaction of all but the last."""
    store = Store(Backend.open(directory / "store"), compaction_bounds=CompactionBounds(**bounds))
    store.begin_batch()
    for _ in range(10):
        store.put(b"a", bytes(1000))
    store.compact(11)
    store.end_batch(1, 1)
    return store


def test_a_step_is_limited_by_record_bytes(tmp_path: Path) -> None:
    """Ten 1000-byte versions of one key await compaction. `compaction_step(max_rows)` returns whether it is done."""
    store = ten_large_versions(tmp_path, step_bytes=2500)
    steps = 1
    while not store.compaction_step(100):
        steps += 1
    assert steps == 4  # three records a step
    assert store.state.record_count == 1
    store.backend.close()


def test_pending_removals_are_written_at_the_byte_limit(tmp_path: Path) -> None:
    """Ten 1000-byte versions await compaction, two per step. Deletions are buffered until 2500 bytes were scanned."""
    store = ten_large_versions(tmp_path, gathered_bytes=2500)
    assert not store.compaction_step(2)
    assert store.state.record_count == 10
    assert not store.compaction_step(2)
    assert store.state.record_count == 7  # four were scanned, three of them removed
    store.backend.close()


@pytest.mark.parametrize(("flushed_bytes", "is_wanted"), [(2000, True), (10_000, False)])
def test_a_compaction_that_removed_many_bytes_requests_one_memtable_flush_at_its_end(
    tmp_path: Path, flushed_bytes: int, is_wanted: bool
) -> None:
    """The compaction removes about 9000 bytes, and `flushed_bytes` is the threshold for a flush."""
    store = ten_large_versions(tmp_path, flushed_bytes=flushed_bytes)
    while not store.compaction_step(2):
        assert not store.compaction.wants_flush
    assert store.compaction.wants_flush == is_wanted
    store.compaction.flushed()
    assert not store.compaction.wants_flush
    store.backend.close()


def test_removals_of_adjacent_steps_merge_into_one_range_deletion(tmp_path: Path) -> None:
    """`ranges_in_memory` counts RocksDB range deletions: one for the records, and one for their index by key."""
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    step_rows = COMPACTION_RANGE_ROWS
    store.begin_batch()
    for _ in range(10 * step_rows):
        store.put(b"a", b"")
    store.compact(store.revision)
    store.end_batch(1, 1)
    before = store.state.record_count
    for _ in range(9):
        assert not store.compaction_step(step_rows)
    assert store.state.record_count == before  # a restart would scan them again
    while not store.compaction_step(step_rows):
        pass
    assert store.state.record_count == 1
    assert store.compaction.ranges_in_memory == 2
    backend.close()
