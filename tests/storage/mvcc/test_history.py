"""The walk through the history rows: its results, and the rows that it reads."""

from contextlib import closing
from random import Random

import pytest

from dualmode.storage.failures import FailureLatch
from dualmode.storage.mvcc import history, keyvalue, rows
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View


class CountingSnapshot:
    """A snapshot that counts its reads and their rows."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.reads = self.read_rows = 0

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        found = self._view.rows(low, high, limit, limit_bytes)
        self.reads += 1
        self.read_rows += len(found)
        return found


def write(store: Store, keys: list[bytes], versions: int) -> None:
    store.begin_batch()
    for _ in range(versions):
        store.put_all([(key, b"") for key in keys])
    store.end_batch(store.applied_index + 1, 1)


def walked(store: Store, revision: int, keys: int) -> CountingSnapshot:
    with closing(store.backend.view()) as view:
        snapshot = CountingSnapshot(view)
        counted = View(snapshot, view.directory, FailureLatch(view.directory, persists=False))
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
