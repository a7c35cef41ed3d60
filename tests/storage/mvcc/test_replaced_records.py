"""A compaction removes large versions without reading them, and has the same result without their notes."""

from __future__ import annotations

import tracemalloc
from contextlib import closing
from random import Random

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.compaction import CompactionBounds
from dualmode.storage.mvcc.replaced_records import exist, find, remove_through, row_of
from dualmode.storage.mvcc.store import Store
from dualmode.storage.mvcc.verification import verify_rows
from tests.storage.engines.writing import put_rows

LARGE = bytes(LARGE_RECORD_BYTES)
NOTES = (rows.REPLACED, rows.REVISION)


def compact(store: Store, revision: int, steps: int = 1000) -> None:
    store.begin_batch()
    store.compact(revision)
    store.end_batch(1, 1)
    any(store.compaction_step(2) for _ in range(steps))


def delete_rows(store: Store, low: bytes, high: bytes) -> None:
    batch = store.backend.new_batch()
    batch.delete_range(low, high)
    store.backend.write(batch)


@pytest.mark.parametrize("is_staged", [False, True])
def test_a_compaction_does_not_read_the_large_versions_that_it_removes(store, is_staged):
    """They are removed beforehand, so reading one would report corruption."""
    store.begin_batch()
    store.put_all([(b"%d" % number, LARGE + bytes(number)) for number in range(6)])
    store.put(b"other", b"")
    store.end_batch(1, 1)
    compact(store, 3)
    if is_staged:
        staged = store.stage(ApplyBudget())
        staged.put(b"0", b"small", 0)
        list(staged.delete_range(b"1", b"9"))
        staged.flush()
        store.publish(staged, 1, 1)
    else:
        store.begin_batch()
        store.put(b"0", b"small")
        store.delete_range(b"1", b"9")
        store.end_batch(1, 1)
    delete_rows(store, rows.revision_row(2, 0), rows.revision_row(3, 0))
    compact(store, store.revision)
    verify_rows(store, lambda: None)
    assert not store.backend.rows(*NOTES)


def write_randomly(store: Store, rng: Random) -> None:
    store.begin_batch()
    for _ in range(3):
        store.begin_transaction()
        store.put(b"always", b"")
        for key in rng.choices([b"a", b"b", b"c", b"d"], k=3):
            if rng.random() < 0.2:
                store.delete_range(key)
            else:
                store.put(key, rng.choice([b"", LARGE, LARGE]) + bytes(rng.randrange(50)))
        store.commit_transaction()
    store.end_batch(1, 1)


@pytest.mark.parametrize("seed", range(3))
def test_interrupted_compactions_have_the_same_result_with_missing_and_leftover_notes(tmp_path, seed):
    """Earlier releases neither write nor remove notes."""
    results = []
    for keeps_notes in (False, True):
        with closing(Backend.open(tmp_path / str(keeps_notes))) as backend:
            store, rng = Store(backend, compaction_bounds=CompactionBounds(memory_bytes=1)), Random(seed)
            for steps in [*rng.choices([1, 3, 5, 1000], k=30), 1000]:
                write_randomly(store, rng)
                if not keeps_notes:
                    delete_rows(store, *NOTES)
                leftovers = backend.new_batch()
                for row, note in backend.rows(*NOTES):
                    leftovers.put(row, note)
                compact(store, store.revision - rng.randrange(3), steps)
                backend.write(leftovers)
            verify_rows(store, lambda: None)
            delete_rows(store, *NOTES)
            results.append(list(backend.scan(b"", b"\xff")))
    assert results[0] == results[1]


def test_a_compaction_removes_exactly_the_notes_up_to_its_revision(store):
    """The keys sort before and after any text."""
    store.begin_batch()
    for _ in range(4):
        store.put_all([(b"\0", LARGE), (b"\xff", LARGE)])
    store.end_batch(1, 1)
    compact(store, 4)
    noted = [(main, key) for main in range(6) for key in (b"\0", b"\xff") if find(store.backend, main, key)]
    assert noted == [(5, b"\0"), (5, b"\xff")]


def test_a_reference_of_an_earlier_release_is_deleted_without_a_wrong_note(store):
    """It lacks the size of its record, and a note of 0 bytes would leave the store's size too high."""
    store.begin_batch()
    store.put(b"key", LARGE)
    store.put(b"other", b"")
    store.end_batch(1, 1)
    compact(store, 3)
    head = store.backend.get(rows.HEAD + b"key")
    put_rows(store.backend, {rows.HEAD + b"key": head[:20] + head[-20:]})
    store = Store(store.backend)
    staged = store.stage(ApplyBudget())
    list(staged.delete_range(b"a", b"l"))
    staged.flush()
    store.publish(staged, 2, 1)
    compact(store, store.revision)
    verify_rows(store, lambda: None)


def test_a_record_of_exactly_the_threshold_is_noted_like_any_large_one(store):
    store.begin_batch()
    for size_bytes in range(LARGE_RECORD_BYTES - 30, LARGE_RECORD_BYTES):
        for replace in (store.delete_range, lambda key: store.put(key, b"")):
            store.put(b"key", bytes(size_bytes))
            is_large = len(store.get(b"key")) >= LARGE_RECORD_BYTES
            replace(b"key")
            store.end_batch(1, 1)
            assert bool(find(store.backend, store.revision, b"key")) == is_large
            store.begin_batch()


def test_the_notes_are_found_and_removed_without_loading_them_all(backend):
    put_rows(backend, {row_of(main, bytes(1000)): b"" for main in range(1, 1001)})
    tracemalloc.start()
    try:
        assert exist(backend, 1, 1000)
        assert remove_through(backend, backend.new_batch(), 1000)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 500_000
