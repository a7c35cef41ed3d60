"""The store's individual methods, limits, long histories and restarts."""

from collections.abc import Iterable
from pathlib import Path

import pytest

from dualmode import errors
from dualmode.errors import RpcError, StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.keyvalue import fields
from dualmode.storage.mvcc.store import EMPTY_STORE_BYTES, Store
from tests.storage.mvcc.replay import replay


def test_an_empty_store_has_revision_one_and_no_keys(store: Store) -> None:
    """A compacted revision of -1 means that there has been no compaction."""
    assert (store.revision, store.compacted, store.applied_index, store.total_size) == (
        1,
        -1,
        0,
        EMPTY_STORE_BYTES,
    )
    assert store.select(b"\x00", b"\x00") == []
    assert store.count(b"\x00", b"\x00") == 0
    assert store.get(b"a") is None


def test_an_apply_batch_without_writes_only_advances_the_applied_index(store: Store) -> None:
    """An apply batch groups the writes of several Raft entries. `end_batch(index, term)` returns its new revisions."""
    store.begin_batch()
    assert store.delete_range(b"a", b"z") == []
    store.begin_transaction()
    store.commit_transaction()
    assert store.end_batch(9, 2) == []
    assert (store.revision, store.applied_index, store.applied_term) == (1, 9, 2)


def test_a_transaction_is_one_revision_and_its_reads_see_its_writes(store: Store) -> None:
    store.begin_batch()
    store.put(b"a", b"0")
    store.begin_transaction()
    assert store.current_revision == 2
    store.put(b"b", b"1")
    assert store.current_revision == 3
    assert [fields(kv).key for kv in store.select(b"a", b"z")] == [b"a", b"b"]
    assert [fields(kv).key for kv in store.select(b"a", b"z", revision=3)] == [b"a", b"b"]
    assert [fields(kv).key for kv in store.select(b"a", b"z", revision=2)] == [b"a"]
    store.delete_range(b"a")
    store.commit_transaction()
    commits = store.end_batch(1, 1)
    assert [(commit.revision, [change.key for change in commit.changes]) for commit in commits] == [
        (2, [b"a"]),
        (3, [b"b", b"a"]),
    ]
    assert repr(commits[1]).startswith("Commit(3, [Change(PUT b'b'")


def test_a_huge_limit_means_no_limit(store: Store) -> None:
    """Clients request all keys with the maximum integer, and the caller adds 1 to find out whether more follow."""
    store.begin_batch()
    store.put(b"a", b"0")
    store.put(b"b", b"1")
    for revision in (0, 2, 3):
        assert len(store.select(b"a", b"z", revision, limit=1 << 63)) == (revision or 3) - 1
    store.end_batch(1, 1)
    for revision in (0, 2, 3):
        assert len(store.select(b"a", b"z", revision, limit=1 << 63)) == (revision or 3) - 1


def test_a_transaction_can_delete_a_key_and_put_it_again(store: Store) -> None:
    """etcd's duplicate check misses a delete "from key" and a put; both are applied, in order."""
    store.begin_batch()
    store.put(b"a", b"0")
    store.begin_transaction()
    store.delete_range(b"a", b"\x00")
    store.put(b"a", b"1")
    store.commit_transaction()
    store.end_batch(1, 1)
    (now,) = store.select(b"a")
    assert fields(now) == (b"a", 3, 3, 1, b"1", 0)
    assert store.select(b"a", revision=3) == [now]
    (commit,) = replay(store, 3, 3, b"a")
    assert [change.is_delete for change in commit.changes] == [True, False]


def test_previous_values_are_the_same_in_live_and_replayed_events(store: Store) -> None:
    """The previous value is the one before the transaction, or none if the transaction created or recreated the key."""
    store.begin_batch()
    store.put(b"a", b"0")
    store.put(b"b", b"0")
    store.begin_transaction()
    store.delete_range(b"a", b"\x00")
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.put(b"c", b"1")
    store.delete_range(b"c")
    store.commit_transaction()
    *_, live = store.end_batch(1, 1)
    (replayed,) = replay(store, 4, 4, b"a", b"\x00")
    previous = [
        [change.previous and fields(change.previous).value for change in one.changes] for one in (live, replayed)
    ]
    assert previous == [[b"0", b"0", None, None, None, None]] * 2


def test_writes_outside_an_apply_batch_and_unclosed_batches_fail_an_assertion(store: Store) -> None:
    """Writes are valid only between `begin_batch` and `end_batch`; compaction steps and hashes only outside them."""
    for call in (
        lambda: store.put(b"a", b""),
        lambda: store.delete_range(b"a"),
        lambda: store.compact(1),
        lambda: store.bucket_put(b"alarm", b"", b""),
        lambda: store.bucket_delete(b"alarm", b""),
        lambda: store.begin_transaction(),
        lambda: store.commit_transaction(),
        lambda: store.end_batch(1, 1),
    ):
        with pytest.raises(AssertionError):
            call()
    store.begin_batch()
    for call in (store.begin_batch, lambda: store.compaction_step(1), store.start_hash):
        with pytest.raises(AssertionError):
            call()


def test_buckets_are_separate_and_sorted(store: Store) -> None:
    store.begin_batch()
    store.bucket_put(b"auth", b"authEnabled", b"\x01")
    store.bucket_put(b"authUsers", b"root", b"r")
    store.bucket_put(b"authUsers", b"\x00\xff", b"odd")
    store.bucket_put(b"authUsers", b"gone", b"x")
    store.bucket_delete(b"authUsers", b"gone")
    expected = [(b"\x00\xff", b"odd"), (b"root", b"r")]
    assert store.bucket_rows(b"authUsers") == expected
    store.end_batch(1, 1)
    assert store.bucket_rows(b"authUsers") == expected
    assert store.bucket_rows(b"auth") == [(b"authEnabled", b"\x01")]
    assert store.bucket_get(b"authUsers", b"root") == b"r"
    assert store.bucket_get(b"authUsers", b"gone") is None


def test_a_large_key_and_value_are_readable_from_history(store: Store) -> None:
    key, value = b"\x00k" * (256 * 1024), bytes(1_000_000)
    store.begin_batch()
    store.put(key, value, 7)
    store.put(key, b"small")
    store.end_batch(1, 1)
    assert [fields(kv).value for kv in store.select(key, revision=2)] == [value]
    assert store.leases.keys_of(7) == []


def test_a_historical_read_seeks_past_a_key_with_many_versions(store: Store) -> None:
    """ "a" is written at the even revisions and "b" at the odd ones, 100 times each."""
    for _ in range(10):
        store.begin_batch()
        for _ in range(10):
            store.put(b"a", b"x")
            store.put(b"b", b"x")
        store.end_batch(1, 1)
    for revision in (2, 3, 4, 50, 150, 199, 200):
        found = [fields(kv) for kv in store.select(b"a", b"\x00", revision)]
        assert [one.mod_revision for one in found] == [
            newest for newest in (revision - revision % 2, revision - 1 + revision % 2) if newest > 1
        ][: 1 if revision == 2 else 2]
        assert store.count(b"a", b"\x00", revision) == len(found)
        assert [fields(kv) for kv in store.select(b"a", b"\x00", revision, limit=1)] == found[:1]


def test_a_historical_read_of_many_keys_returns_all_their_old_values(store: Store) -> None:
    store.begin_batch()
    for number in range(1200):
        store.put(b"%05d" % number, b"old")
    revision = store.revision
    for number in range(1200):
        store.put(b"%05d" % number, b"new")
    store.end_batch(1, 1)
    found = [fields(kv) for kv in store.select(b"\x00", b"\x00", revision)]
    assert [(one.key, one.value) for one in found] == [(b"%05d" % number, b"old") for number in range(1200)]
    assert len(store.select(b"\x00", b"\x00", revision, limit=1000)) == 1000


def test_changes_below_the_compacted_revision_are_refused(store: Store) -> None:
    """`changes(first, last, key)` replays watch events. At the compacted revision, the previous value is gone."""
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.end_batch(1, 1)
    with pytest.raises(RpcError) as raised:
        list(store.changes(2, 9, b"a"))
    assert raised.value == errors.COMPACTED
    (commit,) = replay(store, 3, 9, b"a")
    assert commit.changes[0].previous is None


def test_compaction_resumes_after_a_restart(tmp_path: Path) -> None:
    """100 versions of 10 keys are compacted. `compaction_step(max_rows)` returns whether the compaction is done."""
    store = Store(Backend.open(tmp_path / "store"))
    store.begin_batch()
    for number in range(100):
        store.put(b"%d" % (number % 10), b"x")
    store.compact(101)
    store.end_batch(1, 1)
    for _ in range(3):
        assert not store.compaction_step(10)
    left = store.state.record_count
    assert 10 < left < 100
    store.backend.close()
    store = Store(Backend.open(tmp_path / "store"))
    assert store.state.record_count == left
    steps = 0
    while not store.compaction_step(30):
        steps += 1
    assert steps == 2
    assert store.state.record_count == 10
    store.backend.close()


def test_a_deletion_at_the_compacted_revision_stays_until_the_next_compaction(store: Store) -> None:
    """ "R" rows are the records, keyed by revision with "t" for a tombstone. "H" rows index them by key."""
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"b", b"1")
    store.delete_range(b"a")
    store.compact(4)
    store.end_batch(1, 1)
    assert store.compaction_step(10)
    assert [row[1:] for row, _ in store.backend.rows(b"R", b"S")] == [
        (3).to_bytes(8, "big") + b"_" + bytes(8),
        (4).to_bytes(8, "big") + b"_" + bytes(8) + b"t",
    ]
    store.begin_batch()
    store.put(b"c", b"1")
    store.compact(5)
    store.end_batch(2, 1)
    assert store.compaction_step(10)
    assert store.state.record_count == store.backend.count(b"H", b"I") == 2


def test_a_compaction_in_the_smallest_steps_skips_nothing(store: Store) -> None:
    """18 records are scanned one per step, and a last step finds the end. The 9 newer records ("R" rows) remain."""
    store.begin_batch()
    for _ in range(2):
        store.begin_transaction()
        for number in range(9):
            store.put(b"%d" % number, b"x")
        store.commit_transaction()
    store.compact(3)
    store.end_batch(1, 1)
    steps = 1
    while not store.compaction_step(1):
        steps += 1
    assert steps == 19
    assert store.state.record_count == store.backend.count(b"R", b"S") == 9


def test_a_lost_record_raises_a_storage_error(store: Store) -> None:
    """The record of revision 2 is deleted directly from RocksDB. Both a compaction and a read must notice."""
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.end_batch(1, 1)
    batch = store.backend.new_batch()
    batch.delete(b"R" + (2).to_bytes(8, "big") + b"_" + bytes(8))
    store.backend.write(batch)
    with pytest.raises(StorageError, match="missing"):
        store.compaction_step(10)
    store.state.compacted = -1
    with pytest.raises(StorageError, match="is missing"):
        store.select(b"a", revision=2)


def test_rows_without_a_state_row_are_refused(tmp_path: Path) -> None:
    """The state row holds the revision and applied index, so a store with keys but without it is damaged."""
    backend = Backend.open(tmp_path / "store")
    batch = backend.new_batch()
    batch.put(b"Ka", b"x")
    backend.write(batch)
    with pytest.raises(StorageError, match="no state row"):
        Store(backend)
    backend.close()


def put_numbered_keys(store: Store, numbers: Iterable[int], value: bytes) -> None:
    store.begin_batch()
    for number in numbers:
        store.put(b"k%02d" % number, value)
    store.end_batch(store.applied_index + 1, 1)


@pytest.mark.parametrize("limit", [0, 1, 5, 19, 20, 21])
def test_a_recent_revision_is_readable_and_later_changes_are_listed(store: Store, limit: int) -> None:
    """The revision is read from history, and `changed_since` reports each key that has changed."""
    put_numbered_keys(store, range(0, 40, 2), b"old")
    revision, old_kvs = store.revision, store.select(b"k", b"l")
    put_numbered_keys(store, [0, 1, 0, 7, 38, 39], b"new")
    store.begin_batch()
    store.delete_range(b"k04", b"k08")
    store.delete_range(b"k38")
    store.put(b"elsewhere", b"new")
    store.end_batch(store.applied_index + 1, 1)
    assert len(old_kvs) == 20
    assert store.select(b"k", b"l", revision, limit) == old_kvs[: limit or None]
    assert store.select(b"k05", b"k35", revision, limit) == old_kvs[3:18][: limit or None]
    expected = {
        b"k00": old_kvs[0],
        b"k01": b"",
        b"k04": old_kvs[2],
        b"k06": old_kvs[3],
        b"k07": b"",
        b"k38": old_kvs[19],
        b"k39": b"",
    }
    changed = store.changed_since(b"k", b"l", revision, 1000, 10_000)
    assert changed is not None
    assert list(changed[0].items()) == list(expected.items())


def test_changed_since_returns_many_old_values_up_to_exactly_its_byte_limit(store: Store) -> None:
    """The values differ in size, so the groups in which they are fetched do too."""
    keys = [b"k%03d" % number for number in range(100)]
    write_all(store, [(key, bytes(number * 37 % 500)) for number, key in enumerate(keys)])
    revision, old_kvs = store.revision, store.select(b"k", b"l")
    write_all(store, [(key, b"new") for key in keys])
    size_bytes = sum(map(len, old_kvs))
    changed = store.changed_since(b"k", b"l", revision, 100_000, size_bytes)
    assert changed is not None
    assert list(changed[0].items()) == list(zip(keys, old_kvs, strict=True))
    assert store.changed_since(b"k", b"l", revision, 100_000, size_bytes - 1) is None


@pytest.mark.parametrize("newer", [1, 30, 700])
def test_changed_since_finds_the_old_values_among_many_versions_within_its_row_and_byte_limits(
    store: Store, newer: int
) -> None:
    """Three keys, one with a zero byte, have many versions before and after the revision; a fourth is newer.

    `changed_since` takes a row and a byte limit last, and returns (old values, rows scanned), or None beyond them.
    """
    keys = [b"a", b"a\0\xff", b"b"]
    for number in range(600):
        write_all(store, [(key, b"%d" % number) for key in keys])
    revision, old_kvs = store.revision, store.select(b"a", b"c")
    for number in range(newer):
        write_all(store, [(key, b"new%d" % number) for key in (*keys, b"aa")])
    changed = store.changed_since(b"a", None, revision, 100_000, 10_000)
    assert changed is not None
    assert changed[0] == {b"a": old_kvs[0], b"a\0\xff": old_kvs[1], b"aa": b"", b"b": old_kvs[2]}
    assert store.changed_since(b"a", None, revision, changed[1], 10_000) is not None
    assert store.changed_since(b"a", None, revision, changed[1] - 1, 10_000) is None
    assert store.changed_since(b"a", None, revision, changed[1], 10) is None
    assert store.has_changed_since(b"a", None, revision, 100_000)
    assert not store.has_changed_since(b"a", None, store.revision, 100_000)
    assert store.has_changed_since(b"a", None, store.revision, 10)  # the scan limit was reached
    assert not store.has_changed_since(b"ab", b"b", revision, 100_000)


def write_all(store: Store, puts: list[tuple[bytes, bytes]]) -> None:
    store.begin_batch()
    store.put_all(puts)
    store.end_batch(store.applied_index + 1, 1)


def test_a_historical_read_detects_a_missing_record(store: Store) -> None:
    """The old version of key 3, at revision 5, is deleted directly from RocksDB."""
    put_numbered_keys(store, range(20), b"old")
    put_numbered_keys(store, [3], b"new")
    batch = store.backend.new_batch()
    batch.delete(b"R" + (5).to_bytes(8, "big") + b"_" + bytes(8))
    store.backend.write(batch)
    with pytest.raises(StorageError, match="is missing"):
        store.select(b"k", b"l", revision=21)


def test_the_lookup_of_a_previous_value_detects_a_missing_record(store: Store) -> None:
    """The record of revision 2 is deleted directly from RocksDB, and the version before revision 3 is requested."""
    write_all(store, [(b"a", b"old")])
    write_all(store, [(b"a", b"new")])
    batch = store.backend.new_batch()
    batch.delete(b"R" + (2).to_bytes(8, "big") + b"_" + bytes(8))
    store.backend.write(batch)
    with pytest.raises(StorageError, match="is missing"), store.previous_records() as look_back:
        look_back(b"a", 3)
