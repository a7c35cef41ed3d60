"""Scans that keep stepping over deleted rows lead to a flush, and others do not."""

import pytest

pytest.importorskip("rocksdict")

from dualmode.storage.engines.rocksdb.tombstones import Tombstones, is_sampled
from dualmode.storage.mvcc.budget import ApplyBudget

KEYS = [b"q/%05d" % number for number in range(3000)]
SCANS = {
    "range": lambda store: store.select(b"q/", b"q0", limit=1),
    "count": lambda store: store.count(b"q/", b"q0"),
    "comparison": lambda store: list(store.scan(b"q/", b"q0")),
    "keys of the lease": lambda store: store.leases.keys_of(7),
    "view that ends before them": lambda store: store.view_at(0).rows(b"Kp", b"Kq"),
}


def apply(store, write):
    store.begin_batch()
    write()
    store.end_batch(store.applied_index + 1, 1)


def flushes_after(store, scan):
    """Return whether repeating `scan` empties the memtable, although nothing is written."""
    for _ in range(250):
        scan(store)
    assert store.backend.has_recovered
    return store.backend._engine._database.property_int_value("rocksdb.num-entries-active-mem-table") < len(KEYS)


@pytest.fixture
def filled(store):
    apply(store, lambda: [store.put(key, b"", 7) for key in KEYS])
    return store


@pytest.mark.slow
@pytest.mark.parametrize("name", SCANS)
def test_only_scans_across_deleted_keys_start_a_flush(filled, name):
    apply(filled, lambda: filled.delete_range(b"q/", b"q0"))
    assert not flushes_after(filled, lambda store: store.select(b"r", b"s"))
    assert flushes_after(filled, SCANS[name])
    assert not SCANS[name](filled)
    assert filled.backend._engine.flushing.tombstones.steps == 0


@pytest.mark.slow
def test_keys_that_were_deleted_as_a_range_count_too(filled):
    staged = filled.stage(ApplyBudget())
    for _ in staged.delete_range(b"q/", b"q0"):
        staged.flush()
    filled.publish(staged, 2, 1)
    assert flushes_after(filled, SCANS["range"])


@pytest.mark.slow
@pytest.mark.parametrize("is_flushed_before", [False, True])
def test_the_flush_omits_runs_of_tombstones_and_keeps_every_row_around_them(filled, is_flushed_before):
    """The keys that return lie at both ends of a run, right after a deleted key, and at places that are probed."""
    backend, database = filled.backend, filled.backend._engine._database
    database.main.set_options({"disable_auto_compactions": "true"})
    if is_flushed_before:
        backend.flush()
    earlier = backend.view()
    apply(filled, lambda: filled.delete_range(b"q/", b"q0"))
    sampled = [key for key in KEYS if is_sampled(b"K" + key)]
    returning = sorted({KEYS[0], sampled[0], sampled[40], KEYS[2000] + b"\0", KEYS[-1]})
    apply(filled, lambda: [filled.put(key, b"", 7) for key in returning])
    rows = backend.rows(b"", b"R")
    assert flushes_after(filled, SCANS["comparison"])
    backend.flush()
    assert backend.rows(b"", b"R") == rows
    assert sum(file["num_deletions"] for file in database.main.live_files()) < 500  # of 6,000
    assert len(earlier.rows(b"K", b"L")) == len(KEYS)
    earlier.close()
    apply(filled, lambda: filled.put(KEYS[500], b"", 7))
    backend.compact(b"", b"R")
    assert filled.leases.keys_of(7) == sorted([*returning, KEYS[500]])


@pytest.mark.parametrize(("rows", "steps"), [(KEYS, 3000), (KEYS * 3, 3000), (KEYS[:100] * 100, 0)])
def test_the_estimate_counts_distinct_rows_and_ignores_a_few(rows, steps):
    tombstones = Tombstones()
    tombstones.note_deletions(list(filter(is_sampled, rows)))
    tombstones.note_scan(b"q/", b"q0")
    assert tombstones.steps == pytest.approx(steps, rel=0.25)


@pytest.mark.slow
@pytest.mark.parametrize("spacing", [4, 100])
def test_keys_that_stay_among_the_deleted_ones_survive_and_keep_no_tombstones(filled, spacing):
    backend, database = filled.backend, filled.backend._engine._database
    database.main.set_options({"disable_auto_compactions": "true"})
    apply(filled, lambda: [filled.delete_range(key, b"") for number, key in enumerate(KEYS) if number % spacing])
    rows = backend.rows(b"", b"R")
    assert flushes_after(filled, lambda store: [store.select(b"q/", b"q0", limit=1) for _ in range(2)])
    backend.flush()
    assert sum(file["num_deletions"] for file in database.main.live_files()) < 500  # of 4,500 or more
    backend.compact(b"", b"R")
    assert backend.rows(b"", b"R") == rows


def test_a_run_never_extends_beyond_the_last_row_that_was_read():
    tombstones, live = Tombstones(), [(key + b"+", b"") for key in KEYS[:2000:100]]
    tombstones.note_deletions(list(filter(is_sampled, KEYS)))
    [(low, high, rows)] = tombstones.runs(lambda key: (row for row in live if row[0] >= key))
    assert high <= live[-1][0]
    assert rows == [row for row in live if low <= row[0] < high]
