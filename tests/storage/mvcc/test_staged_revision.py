"""A staged revision is invisible until it is published, and then equals one that was written in a batch."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError
from dualmode.member.maintenance.hashes import BucketsRun
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.staged_revision import StagedRevision
from dualmode.storage.mvcc.store import Store
from dualmode.storage.mvcc.unpublished import remove_rows_above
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


def all_rows(store: Store) -> list[tuple[bytes, bytes]]:
    return list(store.backend.scan(b"", b"\xff"))


def stage(store: Store) -> StagedRevision:
    return store.stage(ApplyBudget(keys=4))


def run(staged: StagedRevision, steps: Iterator[None]) -> None:
    for _ in steps:
        staged.flush()
    staged.flush()


@pytest.mark.parametrize(
    ("key", "range_end"), [(b"k", b"l"), (b"\x00", b"\x00"), (b"k\x00", b"k\x00\xff"), (b"x", b"y"), (b"k01", b"\x00")]
)
def test_a_staged_deletion_between_two_puts_equals_a_direct_one(tmp_path: Path, key: bytes, range_end: bytes) -> None:
    direct, store = filled_store(tmp_path / "direct"), filled_store(tmp_path / "staged")
    direct.begin_batch()
    direct.begin_transaction()
    direct.put(b"k0205", bytes(5000), 7)
    direct.delete_range(key, range_end)
    direct.put(b"k022", b"after", 7)
    direct.commit_transaction()
    [expected] = direct.end_batch(61, 1)
    before, staged = readable_state(store), stage(store)
    staged.put(b"k0205", bytes(5000), 7)
    run(staged, staged.delete_range(key, range_end))
    staged.put(b"k022", b"after", 7)
    staged.flush()
    assert readable_state(store) == before
    [commit] = store.publish(staged, 61, 1)
    assert all_rows(store) == all_rows(direct)
    assert readable_state(store) == readable_state(direct)
    keys = [change.key for change in expected.changes]
    assert commit.revision == expected.revision
    assert (commit.low, commit.high) == (min(keys), max(keys) + b"\0")


@pytest.mark.parametrize(
    "adjacent", [range(0), range(3, 20), *([*range(gap), *range(gap + 1, 50)] for gap in (8, 9, 11, 12, 14))]
)
def test_a_staged_revocation_equals_a_direct_one(tmp_path: Path, adjacent: list[int]) -> None:
    """The lease has every fifth key and the `adjacent` ones, which are deleted as ranges."""
    direct, store = filled_store(tmp_path / "direct"), filled_store(tmp_path / "staged")
    for one in (direct, store):
        one.begin_batch()
        for number in adjacent:
            one.put(b"k%03d" % number, b"v", 7)
        one.end_batch(60, 1)
    direct.begin_batch()
    direct.begin_transaction()
    for key in direct.leases.keys_of(7):
        direct.delete_range(key)
    direct.commit_transaction()
    direct.leases.remove(7)
    direct.end_batch(61, 1)
    staged = stage(store)
    run(staged, staged.revoke(7))
    store.publish(staged, 61, 1)
    assert all_rows(store) == all_rows(direct)


@pytest.mark.parametrize("is_revocation", [False, True])
def test_the_publishing_batch_does_not_grow_with_adjacent_keys(tmp_path: Path, is_revocation: bool) -> None:
    sizes = []
    for count in (40, 400):
        store = Store(Backend.open(tmp_path / str(count)))
        store.begin_batch()
        for number in range(count):
            store.put(b"k%03d" % number, b"v", 7)
        store.end_batch(1, 1)
        staged = stage(store)
        run(staged, staged.revoke(7) if is_revocation else staged.delete_range(b"k", b"l"))
        sizes.append(staged.batch.size_in_bytes())
    assert sizes[0] == sizes[1]


def test_a_revision_that_a_full_disk_refuses_changes_nothing(tmp_path: Path) -> None:
    store = filled_store(tmp_path)
    before, staged = readable_state(store), stage(store)
    run(staged, staged.delete_range(b"k", b"l"))
    with full_disk(store.backend), pytest.raises(NoSpaceError):
        store.publish(staged, 61, 1)
    assert (readable_state(store), store.applied_index) == (before, 60)


@pytest.mark.parametrize("key_bytes", [3, 1_500_000], ids=["one batch", "several batches"])
def test_the_rows_of_an_unpublished_revision_are_removed(tmp_path: Path, key_bytes: int) -> None:
    store = filled_store(tmp_path)
    before, staged = all_rows(store), stage(store)
    staged.put(b"n" * key_bytes, bytes(5000), 7)
    run(staged, staged.delete_range(b"k", b"l"))
    assert store.backend.count(rows.revision_row(store.revision + 1, 0), rows.REVISION_END) == staged.count
    assert remove_rows_above(store.backend, store.revision) == staged.count
    assert all_rows(store) == before


@pytest.mark.rocksdb
def test_a_deletion_does_not_scan_what_the_leases_of_other_keys_have_left(tmp_path: Path) -> None:
    store = filled_store(tmp_path)
    store.begin_batch()
    for number in range(3000):
        store.put(b"session%04d" % number, b"v", 7)
    store.end_batch(61, 1)
    store.begin_batch()
    store.delete_range(b"s", b"t")
    store.end_batch(62, 1)
    staged = stage(store)
    run(staged, staged.delete_range(b"k", b"l"))
    assert (staged.count, store.backend._engine.flushing.tombstones.steps) == (52, 0)
