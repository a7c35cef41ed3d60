"""Ranges on a real store: pages, keys-only reads and counts."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.counts import Counts
from dualmode.member.state.kv.ranges import KEYS_ONLY_CHUNK
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """20 keys, some with a lease; revisions 2 to 21."""
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    for number in range(20):
        store.begin_batch()
        store.put(b"%02d" % number, b"v" * number, lease=number % 3)
        store.end_batch(number + 1, 1)
    yield store
    backend.close()


def read_range(store: Store, counts: Counts, chunk_keys: int = KEYS_ONLY_CHUNK, **fields: Any) -> Any:
    request = pb.RangeRequest(**fields)
    return pb.RangeResponse.FromString(ranges.execute(store, request, b"", counts, chunk_keys=chunk_keys))


@pytest.mark.parametrize("limit", [1, 3, 19, 20, 21])
def test_pages_cover_the_range_and_report_the_remaining_count(store: Store, limit: int) -> None:
    """All pages read revision 21, which has 20 keys, so the keys written between pages must not appear."""
    counts, key = Counts(store), b"0"
    store.listeners.append(counts)
    found: list[Any] = []
    while True:
        page = read_range(store, counts, key=key, range_end=b"\0", limit=limit, revision=21)
        assert page.count == 20 - len(found)
        found += page.kvs
        store.begin_batch()
        store.put(b"%02dnew" % len(found), b"")
        store.end_batch(store.applied_index + 1, 1)
        if not page.more:
            break
        key = page.kvs[-1].key + b"\0"
    assert [kv.key for kv in found] == [b"%02d" % number for number in range(20)]


@pytest.mark.parametrize("chunk_keys", [1, 7, 20, 21, 512])
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"limit": 5},
        {"revision": 15},
        {"sort_order": 2, "sort_target": 3},
        {"sort_order": 2, "sort_target": 4, "limit": 3},
        {"min_mod_revision": 7, "limit": 2},
    ],
)
def test_a_keys_only_response_equals_the_full_response_without_its_values(
    store: Store, chunk_keys: int, fields: dict[str, Any]
) -> None:
    counts = Counts(store)
    expected = read_range(store, counts, key=b"0", range_end=b"\0", **fields)
    for kv in expected.kvs:
        kv.value = b""
    assert read_range(store, counts, chunk_keys, key=b"0", range_end=b"\0", keys_only=True, **fields) == expected


def test_a_keys_only_read_of_one_key_omits_only_its_value(store: Store) -> None:
    (kv,) = read_range(store, Counts(store), key=b"07", keys_only=True).kvs
    assert (kv.key, kv.value, kv.lease) == (b"07", b"", 1)
