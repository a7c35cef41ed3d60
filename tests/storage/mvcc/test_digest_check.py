"""A snapshot fails if the record of a live key was damaged before the engine computed its checksum."""

import io
from contextlib import closing
from random import Random

import pytest

from dualmode.errors import CorruptionError
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import keyvalue, revision_flags, rows
from dualmode.storage.mvcc.digest_check import DigestCheck
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View
from tests.storage.bbolt.dumps import CONF_STATE, dump_store
from tests.storage.counted_reads import CountingSnapshot
from tests.storage.engines.writing import delete_range, put_rows


def fill(store: Store, size_bytes: int) -> None:
    """Write one key whose record is checked before the history has been read, and one that is checked afterwards."""
    store.begin_batch()
    store.put(b"first", b"v" * size_bytes)
    for _ in range(4):
        store.put_all([(b"k%d" % number, b"v") for number in range(300)])
        store.delete_range(b"k1", b"k2")
    store.put(b"last", b"v" * size_bytes)
    store.end_batch(1, 1)


@pytest.mark.parametrize("size_bytes", [10, 3000])
@pytest.mark.parametrize("key", [b"first", b"last"])
def test_a_snapshot_with_a_damaged_value_fails(store: Store, key: bytes, size_bytes: int) -> None:
    fill(store, size_bytes)
    dump_store(store)
    record = store.get(key)
    row = rows.revision_row(keyvalue.number_of(record, keyvalue.MOD_REVISION_TAG), 0)
    put_rows(store.backend, {row: record[:-1] + b"w"})
    with pytest.raises(CorruptionError, match="do not match the store's digest"):
        dump_store(store)


def test_an_unfinished_compaction_is_not_taken_for_damage(store: Store) -> None:
    fill(store, 10)
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(2, 1)
    while not store.compaction_step(250):
        assert dump_store(store)


def test_a_store_without_a_digest_has_snapshots(store: Store) -> None:
    fill(store, 10)
    delete_range(store.backend, rows.DIGEST, rows.DIGEST + b"\0")
    assert dump_store(store)


def churn(store: Store, rng: Random) -> None:
    """Write several steps' worth of history, in which a revision may change one key more than once."""
    store.begin_batch()
    for _ in range(200):
        store.begin_transaction()
        for key in rng.sample([b"%03d" % number for number in range(500)], 8):
            if rng.random() < 0.3:
                store.delete_range(key)
            if rng.random() < 0.8:
                store.put(key, rng.randbytes(3))
        store.commit_transaction()
    store.end_batch(1, 1)


def check_in_steps(view: View, state: rows.StoreState, records_per_step: int) -> list[int]:
    """Check a view, and return the number of history steps after each group of records."""
    end = rows.revision_row(state.revision + 1, 0)
    records = [(row[1:], record) for row, record in view.scan(rows.REVISION, end)]
    check, steps = DigestCheck(view, state), []
    for start in range(0, len(records), records_per_step):
        check.add(records[start : start + records_per_step])
        steps.append(sum(iter(check.step, False)))
    check.finish()
    return steps


@pytest.mark.plain
@pytest.mark.parametrize("slot_bits", [4, 10, 12, 24])
def test_an_intact_store_passes_however_many_flags_are_lost(store: Store, slot_bits: int, monkeypatch) -> None:
    """The rows above the state's revision stand for those of a paused entry."""
    monkeypatch.setattr(revision_flags, "MAX_SLOT_BITS", slot_bits)
    churn(store, Random(slot_bits))
    paused = {rows.history_row(b"%03d" % number, store.revision + 1, number): b"" for number in range(0, 500, 3)}
    put_rows(store.backend, paused)
    with closing(store.backend.view()) as view:
        check_in_steps(view, store.state, 7)


def test_the_history_is_read_in_short_steps_ahead_of_the_records_which_then_need_no_seek(store: Store) -> None:
    churn(store, Random(0))
    with closing(store.backend.view()) as view:
        snapshot = CountingSnapshot(view)
        steps = check_in_steps(snapshot.as_view(), store.state, 16)
    assert (max(steps), sum(steps)) == (1, store.state.record_count // 512 + 1)
    assert not any(steps[len(steps) // 4 :])
    assert snapshot.reads < store.state.record_count // 8


def test_a_snapshot_seeks_for_few_of_its_records(store: Store) -> None:
    for seed in range(3):
        churn(store, Random(seed))
    with closing(store.backend.view()) as view:
        snapshot = CountingSnapshot(view)
        dump(snapshot.as_view(), CONF_STATE, Writer(io.BytesIO()))
    assert snapshot.reads < store.state.record_count // 4
