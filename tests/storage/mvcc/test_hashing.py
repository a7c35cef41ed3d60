"""HashKV compared with values from etcd and with its definition, and the work that it takes."""

import random

import google_crc32c
import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import history, rows
from dualmode.storage.mvcc.hashing import HASH_STEP_BYTES, HashRun
from dualmode.storage.mvcc.store import Store
from tests.storage.mvcc.model import Model


def write_history(store: Store) -> None:
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"b", b"2")
    store.put(b"a", b"3")
    store.delete_range(b"b")
    store.end_batch(4, 1)


def compact(store: Store, revision: int) -> None:
    store.begin_batch()
    store.compact(revision)
    store.end_batch(5, 1)


@pytest.mark.parametrize(("revision", "expected"), [(0, 1125682900), (5, 1125682900), (3, 1827592406), (2, 2587454935)])
def test_hashes_match_etcd_before_compaction(store: Store, revision: int, expected: int) -> None:
    """The result is (hash, compacted revision or -1, current revision). Revision 0 means the current one, 5."""
    write_history(store)
    assert store.hash_by_revision(revision) == (expected, -1, 5)


def test_hashes_match_etcd_regardless_of_compaction_progress(store: Store) -> None:
    """The result is (hash, compacted revision, current revision). `compaction_step` deletes the compacted rows."""
    write_history(store)
    compact(store, 4)
    assert store.hash_by_revision(5) == (1468967122, 4, 5)
    assert store.compaction_step(100)
    assert store.hash_by_revision(5) == (1468967122, 4, 5)
    compact(store, 5)
    assert store.hash_by_revision(5) == (3184071396, 5, 5)
    assert store.compaction_step(100)
    assert store.hash_by_revision(5) == (3184071396, 5, 5)


def test_without_live_keys_the_hash_covers_the_versions_kept_at_the_compacted_revision(store: Store) -> None:
    """The hash is the CRC-32C of the bucket name "key", the put at revision 3 and the tombstone ("t") at 4."""
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.delete_range(b"a")
    store.end_batch(1, 1)
    before = store.hash_by_revision(4)
    (_, second), (_, third) = store.backend.rows(rows.revision_row(3, 0), rows.REVISION_END)
    records = rows.revision_row(3, 0)[1:] + second + rows.revision_row(4, 0)[1:] + b"t" + third
    assert before.hash == google_crc32c.value(b"key" + records)
    assert store.compaction_step(100)
    assert store.hash_by_revision(4) == before
    assert before.hash != store.hash_by_revision(3).hash


@pytest.mark.parametrize(("put", "expected", "later"), [(b"a", 4190683044, 908239837), (b"b", 560573473, 1461755999)])
def test_a_key_deleted_and_put_in_one_revision_does_not_count_as_live(
    store: Store, put: bytes, expected: int, later: int
) -> None:
    """The expected hashes come from etcd 3.5.30; releases before 3.5.16 count the key as live."""
    store.begin_batch()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.begin_transaction()
    store.delete_range(b"\0", b"\0")
    store.put(put, b"3")
    store.commit_transaction()
    store.end_batch(1, 1)
    assert store.compaction_step(100)
    assert store.hash_by_revision(4).hash == expected
    store.begin_batch()
    store.put(b"z", b"4")
    store.end_batch(2, 1)
    assert store.hash_by_revision(5).hash == later


def test_compacted_and_future_revisions_have_no_hash(store: Store) -> None:
    write_history(store)
    compact(store, 4)
    with pytest.raises(RpcError) as raised:
        store.hash_by_revision(3)
    assert raised.value == errors.COMPACTED
    with pytest.raises(RpcError) as raised:
        store.hash_by_revision(6)
    assert raised.value == errors.FUTURE_REVISION
    assert store.hash_by_revision(4).compact_revision == 4


def complete(run: HashRun, budget_rows: int) -> None:
    while not run.step(budget_rows):
        pass


def test_large_records_are_hashed_in_steps_of_bounded_size(store: Store) -> None:
    """The row budget would allow one step, but the records total five times `HASH_STEP_BYTES`."""
    rng = random.Random(0)
    store.begin_batch()
    for number in range(1000):
        store.put(b"%d" % number, rng.randbytes(HASH_STEP_BYTES // 200))
    store.end_batch(1, 1)
    run, steps = store.start_hash(), 1
    while not run.step(2000):
        steps += 1
    records = b"".join(row[1:] + record for row, record in store.backend.scan(*rows.RECORDS))
    assert run.result().hash == google_crc32c.value(b"key" + records)
    assert 5 <= steps <= 7


def write_randomly(store: Store, model: Model, rng: random.Random, keys: list[bytes]) -> None:
    """Write up to 30 revisions, each of which changes a key at most once."""
    store.begin_batch()
    for _ in range(rng.randrange(30)):
        store.begin_transaction()
        model.begin()
        if rng.random() < 0.03:
            store.delete_range(b"\0", b"\0")
            model.delete_range(b"\0", b"\0")
        else:
            for key in rng.sample(keys, min(len(keys), rng.choice([1, 1, 2, 12]))):
                if rng.random() < 0.25:
                    store.delete_range(key)
                    model.delete_range(key, b"")
                else:
                    value = rng.randbytes(LARGE_RECORD_BYTES if rng.random() < 0.03 else rng.randrange(4))
                    store.put(key, value)
                    model.put(key, value, 0)
        store.commit_transaction()
        model.commit()
    store.end_batch(1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_random_histories_hash_as_the_model_does(store: Store, seed: int) -> None:
    rng, model = random.Random(seed), Model()
    keys = sorted({bytes(rng.choices(b"\0\1a\xff", k=rng.randint(1, 4))) for _ in range(rng.choice([2, 10, 150]))})
    for _ in range(8):
        write_randomly(store, model, rng, keys)
        if model.revision > model.compacted and rng.random() < 0.6:
            model.compact(rng.randint(max(1, model.compacted + 1), model.revision))
            compact(store, model.compacted)
        for _ in range(rng.choice([0, 2, 100])):  # not begun, unfinished or finished
            store.compaction_step(10)
        if rng.random() < 0.1:
            store.backend.flush()
        oldest = max(1, model.compacted)
        runs = [
            # A record count of 0 leaves so little memory that many records need a seek in the history.
            (HashRun(store.backend, revision, model.compacted, model.revision, count), model.hash(revision))
            for revision in (oldest, rng.randint(oldest, model.revision), model.revision)
            for count in (0, store.state.record_count)
        ]
        write_randomly(store, model, rng, keys)  # a run must not see later changes
        store.compaction_step(rng.randint(1, 10))
        for run, expected in runs:
            complete(run, rng.choice([1, 3, 50, 1000]))
            assert run.result().hash == expected


@pytest.mark.plain
def test_hashing_rarely_seeks_in_the_history_to_decide_if_a_compacted_record_counts(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hash covers only each key's newest version at the compacted revision. `version_at` is the costly lookup."""
    store.begin_batch()
    for first in (*range(0, 2000, 20), *range(0, 1000, 20)):
        store.put_all([(b"%d" % number, b"v") for number in range(first, first + 20)])
    store.compact(store.revision)
    store.end_batch(1, 1)
    seeks: list[tuple[object, ...]] = []
    version_at = history.version_at
    monkeypatch.setattr(history, "version_at", lambda *arguments: seeks.append(arguments) or version_at(*arguments))
    store.hash_by_revision()
    assert len(seeks) < store.state.record_count / 50


def test_a_hash_searches_for_a_live_key_in_steps_when_most_keys_are_deleted(store: Store) -> None:
    """The hash depends on whether any key is live. Ten steps of 100 rows do not get past the 1000 deleted keys."""
    store.begin_batch()
    store.put_all([(b"%d" % number, b"v") for number in range(1000)])
    store.delete_range(b"\0", b"\0")
    store.put(b"last", b"v")
    store.end_batch(1, 1)
    run = store.start_hash()
    for _ in range(10):
        run.step(100)
    assert not run.has_live_keys
    complete(run, 100)
    assert run.has_live_keys
