"""The walk through the history rows: its results, and the rows that it reads."""

from contextlib import closing
from random import Random

import pytest

from dualmode.errors import CorruptionError
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import history, keyvalue, rows
from dualmode.storage.mvcc.store import Store
from tests.storage.counted_reads import CountingSnapshot
from tests.storage.engines.writing import delete_range


def write(store: Store, keys: list[bytes], versions: int) -> None:
    store.begin_batch()
    for _ in range(versions):
        store.put_all([(key, b"") for key in keys])
    store.end_batch(store.applied_index + 1, 1)


def walked(store: Store, revision: int, keys: int) -> CountingSnapshot:
    with closing(store.backend.view()) as view:
        snapshot = CountingSnapshot(view)
        counted = snapshot.as_view()
        assert len(set(history.versions_at(counted, b"", None, revision, 256)) - {history.PAUSE}) == keys
    return snapshot


@pytest.mark.parametrize("versions", [20, 200])
def test_a_key_costs_a_few_rows_however_many_versions_it_has(store: Store, versions: int) -> None:
    write(store, [b"%03d" % number for number in range(100)], versions)
    for revision in (2, versions // 2, versions, store.revision):
        assert walked(store, revision, 100).read_rows < 600


def test_keys_with_few_versions_are_read_in_chunks_also_after_one_with_many(store: Store) -> None:
    write(store, [b"a"], 300)
    write(store, [b"b%04d" % number for number in range(2000)], 1)
    assert walked(store, store.revision, 2001).reads < 200


@pytest.mark.parametrize("pause_rows", [1, 7, 256])
def test_every_reader_finds_what_was_current_at_the_revision(store: Store, pause_rows: int) -> None:
    rng, states = Random(pause_rows), {}
    keys = [b"%03d" % number + suffix for number in range(150) for suffix in (b"", b"\0")]
    weights = [100 if number % 150 < 4 else 1 for number in range(len(keys))]
    for _ in range(6):
        store.begin_batch()
        for key in rng.choices(keys, weights, k=500):
            if rng.random() < 0.3:
                store.delete_range(key, b"")
            else:
                store.put(key, b"")
        store.end_batch(store.applied_index + 1, 1)
        states[store.revision] = {keyvalue.key_of(kv): kv for kv in store.select(b"0", b"9")}
    now = states[store.revision]
    for revision, then in states.items():
        with closing(store.backend.view()) as view:
            found = [one for one in history.versions_at(view, b"", None, revision, pause_rows) if one != history.PAUSE]
            records = [(view.get(rows.revision_row(main, sub)), is_newest) for main, sub, _, is_newest in found]
        assert records == [(kv, now.get(key) == kv) for key, kv in then.items()]
        assert store.select(b"0", b"9", revision, pause_rows) == list(then.values())[:pause_rows]
        assert store.count(b"0", b"9", revision) == len(then)
        changed = store.changed_since(b"0", b"9", revision, 10**6, 10**6)
        assert changed is not None
        assert {key: kv for key, kv in (now | changed[0]).items() if kv} == then


@pytest.mark.parametrize("versions", [1, 3, 60])
@pytest.mark.parametrize("budget_rows", [1, 10, 200])
def test_a_step_keeps_to_its_budget_and_names_only_its_own_changed_keys(store: Store, versions, budget_rows) -> None:
    keys = [b"%03d" % number for number in range(150)]
    write(store, keys, versions)
    write(store, keys[::2], 1)
    with closing(store.backend.view()) as view:
        snapshot, changed = CountingSnapshot(view), []
        walk = history.HistoryWalk(snapshot.as_view(), b"", None, versions + 1)
        while not walk.is_done:
            before = snapshot.read_rows
            walk.step(budget_rows)
            assert snapshot.read_rows - before <= budget_rows + 2
            changed += map(rows.key_of_history, walk.changed)
    assert changed == keys[::2]
    assert snapshot.read_rows <= walk.cost_rows <= 3 * snapshot.read_rows


def test_the_changes_since_a_revision_are_given_up_beyond_their_limits_or_on_a_cold_store(store: Store) -> None:
    keys = [b"%d" % number for number in range(5)]
    write(store, keys, 1)
    old = {key: store.get(key) for key in keys}
    write(store, keys, 1)
    size_bytes = sum(map(len, old.values()))
    was, cost_rows = store.changed_since(b"0", b"9", 2, 1000, size_bytes)
    assert was == old
    assert cost_rows > 4 * len(keys), "loading a record costs more than its two history rows"
    assert store.changed_since(b"0", b"9", 2, cost_rows, size_bytes) == (old, cost_rows)
    assert store.changed_since(b"0", b"9", 2, cost_rows - 1, size_bytes) is None
    assert store.changed_since(b"0", b"9", 2, cost_rows, size_bytes - 1) is None
    store.backend.cold_reads.is_cold = True
    assert store.changed_since(b"0", b"9", 2, 1000, size_bytes) is None


@pytest.mark.parametrize("is_cold", [False, True])
def test_previous_records_are_the_same_on_a_cold_store(store: Store, is_cold: bool) -> None:
    """A cold store takes them from the notes of replaced records. A revision may replace a key twice."""
    rng, expected = Random(0), {}
    store.begin_batch()
    for _ in range(40):
        key = rng.choice((b"a", b"b"))
        expected[key, store.revision + 1] = store.get(key)
        store.begin_transaction()
        if rng.random() < 0.4:
            store.delete_range(key)
        store.put(key, rng.randbytes(rng.choice((1, LARGE_RECORD_BYTES))))
        store.commit_transaction()
    store.end_batch(1, 1)
    store.backend.cold_reads.is_cold = is_cold
    with store.previous_records() as before:
        assert {change: before(*change) for change in expected} == expected


@pytest.mark.parametrize(
    "read",
    [
        lambda store: store.changed_since(b"a", b"z", 2, 1000, 1000),
        lambda store: store.select(b"a", b"z", 2),
        lambda store: store.select(b"key", b"", 2),
        lambda store: store.previous_records().before(b"key", 3),
    ],
    ids=["changes", "list", "get", "previous"],
)
def test_a_missing_record_is_corruption_and_not_a_missing_key(store: Store, read) -> None:
    write(store, [b"key"], 2)
    delete_range(store.backend, rows.revision_row(2, 0), rows.revision_row(3, 0))
    with pytest.raises(CorruptionError, match="revision 2 is missing"):
        read(store)


def test_finding_one_version_of_a_key_reads_one_row(store: Store) -> None:
    write(store, [b"k"], 50)
    with closing(store.backend.view()) as view:
        snapshot = CountingSnapshot(view)
        assert history.record_row_at(snapshot.as_view(), b"k", history.row_tail(40)) == rows.revision_row(40, 0)
    assert snapshot.read_rows == 1
