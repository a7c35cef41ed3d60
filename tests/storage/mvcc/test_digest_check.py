"""A snapshot fails if the record of a live key was damaged before the engine computed its checksum."""

import pytest

from dualmode.errors import CorruptionError
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.store import Store
from tests.storage.bbolt.dumps import dump_store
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
