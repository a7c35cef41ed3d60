"""Large records are stored once, transparently to readers."""

from __future__ import annotations

from pathlib import Path

import google_crc32c
import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.layout import BLOB_BYTES, LARGE_RECORD_BYTES
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.store import Store

LARGE = b"v" * LARGE_RECORD_BYTES


def write(backend: Backend, *puts: tuple[bytes, bytes]) -> Store:
    """Write each value in its own apply batch, through a store with empty caches."""
    for key, value in puts:
        store = Store(backend)
        store.begin_batch()
        store.put(key, value)
        store.end_batch(1, 1)
    return Store(backend)


def values(store: Store, revision: int = 0) -> list[bytes]:
    return [keyvalue.value_of(kv) for kv in store.select(b"a", b"z", revision)]


def test_the_latest_version_row_of_a_large_value_is_a_small_reference_that_reads_resolve(backend: Backend) -> None:
    """Row "K" + key holds a key's latest version. `write` puts each pair at its own revision, starting at 2."""
    store = write(backend, (b"a", b"1"), (b"b", LARGE), (b"c", b"3"), (b"b", LARGE + b"2"))
    assert len(backend.get(b"Kb") or b"") < 100
    assert keyvalue.value_of(store.get(b"b") or b"") == LARGE + b"2"
    assert [keyvalue.value_of(kv or b"") for kv in Store(backend).get_all([b"b", b"a"])] == [LARGE + b"2", b"1"]
    assert values(store) == [b"1", LARGE + b"2", b"3"]
    assert values(store, 4) == [b"1", LARGE, b"3"]
    assert write(backend, (b"b", b"small")).get(b"b") == backend.get(b"Kb")


def test_a_large_record_that_an_earlier_release_stored_twice_stays_valid(backend: Backend) -> None:
    """Earlier releases kept a full copy in a key's latest-version row (HEAD), where there is now a reference."""
    store = write(backend, (b"a", LARGE), (b"b", LARGE + b"1"), (b"c", LARGE + b"2"), (b"d", LARGE + b"3"))
    batch = backend.new_batch()
    for key in (b"a", b"b", b"c"):
        batch.put(rows.HEAD + key, store.get(key) or b"")
    backend.write(batch)
    assert values(Store(backend)) == [LARGE, LARGE + b"1", LARGE + b"2", LARGE + b"3"]
    store = write(backend, (b"a", LARGE + b"4"))
    store.begin_batch()
    store.delete_range(b"b")
    store.put(b"d", b"small")
    store.compact(store.revision)
    store.end_batch(2, 1)
    assert store.compaction_step(100)
    assert values(Store(backend)) == [LARGE + b"4", LARGE + b"2", b"small"]
    records = backend.rows(*rows.RECORDS)
    assert store.state.record_count == len(records) == 3
    assert store.state.record_bytes == sum(len(row) - 1 + len(kv) + rows.RECORD_OVERHEAD_BYTES for row, kv in records)


def test_only_records_of_blob_size_count_toward_the_limit_of_a_multi_key_read(backend: Backend) -> None:
    """`most_large` limits the values read from RocksDB blob files. LARGE is smaller than BLOB_BYTES."""
    write(backend, (b"a", LARGE), (b"b", LARGE), (b"c", bytes(BLOB_BYTES)), (b"d", bytes(BLOB_BYTES)))
    assert all(Store(backend).get_all([b"a", b"b", b"c"], most_large=1))
    with pytest.raises(large_records.TooManyLargeRecordsError):
        Store(backend).get_all([b"c", b"d"], most_large=1)


def test_a_missing_record_is_reported(backend: Backend) -> None:
    """A large value is stored only in its revision row, to which the key's latest-version row refers."""
    write(backend, (b"a", LARGE))
    batch = backend.new_batch()
    batch.delete(rows.revision_row(2, 0))
    backend.write(batch)
    with pytest.raises(StorageError, match=r"at revision 2\.0, is missing"):
        Store(backend).get(b"a")


def test_only_large_records_are_stored_by_reference() -> None:
    """`head_of(record, revision, sub_revision, key)` returns the content of a key's latest-version row."""
    kv = keyvalue.encode_first(b"key", b"\x07", LARGE, 0)
    assert large_records.head_of(kv[: LARGE_RECORD_BYTES - 1], 7, 2, b"key") == kv[: LARGE_RECORD_BYTES - 1]
    reference = large_records.head_of(kv, 7, 2, b"key")
    assert large_records.is_reference(reference)
    assert not large_records.is_reference(kv)
    assert large_records.key_of(reference) == b"key"


def test_a_page_of_long_keys_with_empty_values_reports_that_more_follow(tmp_path: Path) -> None:
    """The byte limit is the size of the first 64 of 74 latest-version rows ("K"), which refer to their records."""
    store = Store(Backend.open(tmp_path / "long-keys"))
    store.begin_batch()
    for number in range(74):
        store.put(b"%02d" % number + bytes(LARGE_RECORD_BYTES), b"")
    store.end_batch(1, 1)
    head_bytes = sum(map(len, store.backend.values(b"K", b"L", 64)))
    found, has_more = store.select_page(b"0", b"\0", 1000, head_bytes)
    assert (len(found), has_more) == (64, True)
    store.backend.close()


@pytest.mark.parametrize("key", [b"b", b"b" + bytes(20) + b"\xffnum"])
def test_a_page_without_values_loads_only_the_records_of_references_without_numbers(store, key):
    """The record of "a" is removed beforehand. The reference of `key` is rewritten as 0.9.0 wrote it."""
    store.begin_batch()
    for one in (b"a", b"a", key):
        store.put(one, LARGE, -7)
    store.end_batch(1, 1)
    expected = [keyvalue.without_value(store.get(b"a")), store.get(key)]
    batch, head = store.backend.new_batch(), store.backend.get(rows.HEAD + key)
    batch.delete(rows.revision_row(3, 0))
    batch.put(rows.HEAD + key, head[: 17 + len(key)] + head[-20:])
    store.backend.write(batch)
    assert store.select_page(b"a", b"z", 10, 1 << 20, needs_values=False) == (expected, False)


def without_summaries(backend: Backend, keys: list[bytes]) -> None:
    """Rewrite references as releases up to 0.4.0 wrote them."""
    batch = backend.new_batch()
    for key in keys:
        batch.put(rows.HEAD + key, backend.get(rows.HEAD + key)[: 17 + len(key)])
    backend.write(batch)


@pytest.mark.parametrize("is_revocation", [False, True])
@pytest.mark.parametrize("old_keys", [0, 7, 20])
def test_a_staged_deletion_loads_only_the_records_of_references_without_a_summary(backend, is_revocation, old_keys):
    """The other records are removed beforehand, so loading one would report corruption."""
    keys, store = [b"k%02d" % number for number in range(20)], Store(backend)
    store.begin_batch()
    for number, key in enumerate(keys):
        store.put(key, LARGE + bytes(number), -7)
    store.put(b"k10-small", b"v", -7)
    store.put(b"other", LARGE)
    store.end_batch(1, 1)
    without_summaries(backend, keys[:old_keys])
    batch = backend.new_batch()
    batch.delete_range(rows.revision_row(2 + old_keys, 0), rows.revision_row(2 + len(keys), 0))
    backend.write(batch)

    staged = store.stage(ApplyBudget(keys=8, size_bytes=3 * LARGE_RECORD_BYTES))
    for _ in staged.revoke(-7) if is_revocation else staged.delete_range(b"k", b"l"):
        staged.flush()
    store.publish(staged, 2, 1)

    [other] = store.select(b"\0", b"\0")
    assert (staged.count, store.leases.keys_of(-7)) == (21, [])
    assert Store(backend).digest.value == google_crc32c.value(other)


@pytest.mark.parametrize("key", [b"b", b"b\xffsum", b"b" + bytes(16) + b"\xffsum"])
@pytest.mark.parametrize("has_summary", [False, True])
def test_a_key_that_ends_like_a_summary_is_listed_and_deleted(backend, key, has_summary):
    store = write(backend, (b"a", b"1"), (key, LARGE))
    if not has_summary:
        without_summaries(backend, [key])
    assert values(store) == [b"1", LARGE]
    staged = store.stage(ApplyBudget())
    for _ in staged.delete_range(b"a", b"z"):
        staged.flush()
    store.publish(staged, 2, 1)
    assert (values(store), store.digest.value) == ([], 0)
