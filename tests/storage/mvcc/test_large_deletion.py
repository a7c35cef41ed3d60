"""An incremental deletion is invisible until it completes, survives a crash, and equals a direct deletion."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError
from dualmode.member.maintenance.hashes import BucketsRun
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.storage.full_disk import full_disk

KEYS = [b"a", b"k\x00", b"k\x00\xff", *(b"k%03d" % number for number in range(50)), b"z"]


def filled_store(directory: Path) -> Store:
    store = Store(Backend.open(directory))
    store.begin_batch()
    store.leases.save(7, 100)
    for number, key in enumerate(KEYS):
        value = b"v%d" % number
        store.put(key, value * 10_000 if number in (4, 5, 11) else value, 7 if number % 5 == 0 else 0)
    store.put(b"k007", b"again")
    store.end_batch(60, 1)
    return store


def readable_state(store: Store) -> tuple[object, ...]:
    """Return everything that can be read from the store, at every revision."""
    history = [store.select(b"\x00", b"\x00", revision) for revision in range(1, store.revision + 1)]
    changes = [
        (commit.revision, [(c.key, c.kv) for c in commit.changes])
        for commit in store.changes(1, 1000, b"\x00", b"\x00")
    ]
    run = BucketsRun(store.backend.view())
    while not run.step(1000):
        pass
    numbers = store.revision, store.total_size, store.state.record_count, store.hash_by_revision(0), run.crc
    return history, changes, numbers, [store.leases.keys_of(7)], store.count(b"\x00", b"\x00")


@pytest.mark.slow
@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(
    ("key", "range_end"), [(b"k", b"l"), (b"\x00", b"\x00"), (b"k\x00", b"k\x00\xff"), (b"x", b"y"), (b"k01", b"\x00")]
)
def test_an_incremental_deletion_equals_a_direct_one(
    tmp_path: Path, key: bytes, range_end: bytes, is_full: bool
) -> None:
    """A deletion is prepared in steps of 7 keys, and is invisible until `delete_prepared` commits it.

    With `is_full`, the steps and the commit also meet a full disk.
    """
    direct, incremental = filled_store(tmp_path / "direct"), filled_store(tmp_path / "incremental")
    direct.begin_batch()
    removed = direct.delete_range(key, range_end)
    if not removed:  # an empty deletion creates no revision
        empty = incremental.prepare_deletion(key, range_end, keeps_previous=True)
        assert empty.step(7)
        assert (empty.count, empty.previous) == (0, [])
        return
    direct.end_batch(61, 1)
    before = readable_state(incremental)
    deletion = incremental.prepare_deletion(key, range_end, keeps_previous=True)
    is_done = False
    while not is_done:
        assert readable_state(incremental) == before
        if is_full:
            with full_disk(incremental.backend), suppress(NoSpaceError):
                deletion.step(7)
        is_done = deletion.step(7)
    assert readable_state(incremental) == before
    notifications: list[object] = []
    incremental.on_change = notifications.append
    incremental.begin_batch()
    incremental.delete_prepared(deletion)
    with full_disk(incremental.backend) if is_full else nullcontext():
        [commit] = incremental.end_batch(61, 1)
    assert (commit.revision, commit.changes) == (incremental.revision, [])
    assert notifications == [None], "caches must be invalidated"
    assert readable_state(incremental) == readable_state(direct)
    assert (deletion.count, deletion.previous) == (len(removed), removed)
    assert incremental.backend.can_write
    for store in (direct, incremental):
        store.begin_batch()
        store.put(b"k007", b"new")
        store.end_batch(62, 1)
    assert readable_state(incremental) == readable_state(direct)


@pytest.mark.parametrize("is_full", [False, True])
def test_an_incremental_deletion_of_a_leases_keys_equals_a_direct_one(tmp_path: Path, is_full: bool) -> None:
    direct, incremental = filled_store(tmp_path / "direct"), filled_store(tmp_path / "incremental")
    keys = direct.leases.keys_of(7)
    direct.begin_batch()
    direct.begin_transaction()
    for key in keys:
        direct.delete_range(key)
    direct.commit_transaction()
    direct.end_batch(61, 1)
    deletion = incremental.prepare_lease_deletion(7)
    while not deletion.step(4):
        pass
    incremental.begin_batch()
    incremental.delete_prepared(deletion)
    with full_disk(incremental.backend) if is_full else nullcontext():
        incremental.end_batch(61, 1)
    assert readable_state(incremental) == readable_state(direct)
    assert incremental.backend.can_write
    assert readable_state(incremental) == readable_state(direct)
    assert incremental.leases.keys_of(7) == []


def test_a_deletion_is_redone_after_a_crash(tmp_path: Path) -> None:
    """The crash comes after 20 tombstones have been prepared. The repeated deletion must leave none twice."""
    store = filled_store(tmp_path / "store")
    before = readable_state(store)
    store.prepare_deletion(b"k", b"l").step(20)
    store.backend.close()  # earlier writes are on disk; the open apply batch is not
    store = Store(Backend.open(tmp_path / "store"))
    assert readable_state(store) == before
    deletion = store.prepare_deletion(b"k", b"l")
    while not deletion.step(9):
        pass
    store.begin_batch()
    store.delete_prepared(deletion)
    store.end_batch(61, 1)
    control = filled_store(tmp_path / "control")
    control.begin_batch()
    control.delete_range(b"k", b"l")
    control.end_batch(61, 1)
    assert readable_state(store) == readable_state(control)
    marked = [row for row, _ in store.backend.rows(rows.REVISION, rows.REVISION_END) if row.endswith(b"t")]
    assert len(marked) == deletion.count
