"""Copying leased keys into a staged store gives one result, however the work is divided."""

from contextlib import ExitStack, closing
from random import Random

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.layout import END, LARGE_RECORD_BYTES
from dualmode.storage.mvcc import carrying, keyvalue, rows
from dualmode.storage.mvcc.digest import KeysRun
from dualmode.storage.mvcc.store import Store

#: Each is the very next key after the one before it.
KEYS = [b"key" + bytes(number) for number in range(12)]


@pytest.fixture
def new_store(tmp_path):
    with ExitStack() as stack:
        yield lambda name: Store(stack.enter_context(closing(Backend.open(tmp_path / name))))


def write(store, rng, keys, leases):
    """Put each key with one of `leases`, or for None delete it, all in one revision."""
    store.begin_batch()
    store.begin_transaction()
    for key in keys:
        if (lease := rng.choice(leases)) is None:
            store.delete_range(key)
        else:
            store.put(key, rng.randbytes(rng.choice((3, LARGE_RECORD_BYTES))), lease)
    store.commit_transaction()
    store.end_batch(0, 0)


def carry(live, staged, changed):
    with closing(live.backend.view()) as source:
        return carrying.carry_keys(source, staged.backend, b"salt", changed, lambda size_bytes: None)


def all_rows(store):
    return list(store.backend.scan(b"", END))


def records(store):
    return {keyvalue.key_of(kv): kv for kv in Store(store.backend).select(b"\0", b"\0")}


@pytest.mark.parametrize("seed", range(6))
def test_rounds_with_changes_between_them_give_the_same_rows_as_one(new_store, monkeypatch, seed):
    monkeypatch.setattr(carrying, "_BATCH_KEYS", 3)
    rng, live, early, late = Random(seed), new_store("live"), new_store("early"), new_store("late")
    for staged in (early, late):  # Another history, with the same revisions as the live one.
        backup = Random(seed)
        for start in range(0, 9, 3):
            write(staged, backup, KEYS[start : start + 3], (0, 91, 92))
    restored, untouched = records(late), all_rows(late)
    write(live, rng, KEYS, (0, 1, 2))
    carry(live, early, None)
    for _ in range(8):
        write(live, rng, changed := rng.sample(KEYS, 4), (None, 0, 1, 2))
        carry(live, early, changed if rng.random() < 0.7 else None)  # A restart forgets which keys have changed.
    record_bytes = carry(live, late, None)
    assert all_rows(early) == all_rows(late)

    leased = {key: kv for key, kv in records(live).items() if keyvalue.lease_of(kv)}
    permanent = {key: kv for key, kv in restored.items() if not keyvalue.lease_of(kv)}
    expected, result = restored | leased | permanent, Store(late.backend)
    assert records(late) == expected
    for lease in (1, 2, 91, 92):
        assert result.leases.keys_of(lease) == sorted(k for k, kv in expected.items() if keyvalue.lease_of(kv) == lease)
    assert sorted(kv for _, kv in late.backend.scan(*rows.RECORDS)) == sorted(expected.values())
    assert late.backend.count(rows.HISTORY, rows.HISTORY_END) == result.state.record_count == len(expected)
    assert record_bytes == sum(len(kv) + 17 + rows.RECORD_OVERHEAD_BYTES for kv in expected.values())
    with closing(late.backend.view()) as view:
        assert (run := KeysRun(view)).step(1000)
    assert result.digest.value == run.digest.value

    carrying.carry_keys(None, early.backend, b"salt", None, lambda size_bytes: None)
    assert all_rows(early) == untouched, "a switch that ends the leases undoes the copying"
    carrying.drop_notes(late.backend)
    assert not result.bucket_rows(b"displaced")


def test_the_caller_can_end_the_work_before_a_batch_is_written(new_store):
    def cancel(size_bytes):
        raise InterruptedError

    live, staged = new_store("live"), new_store("staged")
    write(live, Random(0), KEYS, (1,))
    with closing(live.backend.view()) as source, pytest.raises(InterruptedError):
        carrying.carry_keys(source, staged.backend, b"salt", None, cancel)
    assert not records(staged)
