"""A step of an incremental range loads about its budget of bytes, however the records are found."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.incremental import PREFETCHED_KEYS, StepBounds
from dualmode.storage.backend import Backend
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import large_records
from dualmode.storage.mvcc.store import Store
from tests.member.kv.incremental_reads import incremental_range

KEYS = 100
ORDERS = [{}, {"revision": 2}, {"sort_order": "DESCEND"}, {"sort_target": "MOD", "revision": 2}]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(Backend.open(tmp_path / "store")) as backend:
        yield Store(backend)


def fill(store: Store, size_bytes: int) -> None:
    store.begin_batch()
    store.put_all([(b"k%03d" % number, bytes(size_bytes)) for number in range(KEYS)])
    store.put(b"other", b"")
    store.end_batch(1, 1)


@pytest.mark.parametrize("options", ORDERS, ids=str)
@pytest.mark.parametrize("size_bytes", [LARGE_RECORD_BYTES // 2, LARGE_RECORD_BYTES])
def test_a_chunk_ends_at_its_bytes_long_before_its_keys(store: Store, options: dict[str, Any], size_bytes: int) -> None:
    fill(store, size_bytes)
    request = pb.RangeRequest(key=b"k", range_end=b"l", **options)
    with closing(incremental_range(store, request, bounds=StepBounds(10_000, 4 * size_bytes))) as read:
        counts = [len(pb.RangeResponse.FromString(chunk).kvs) for chunk in read.records()]
    assert (sum(counts), max(counts)) == (KEYS, 4)


@pytest.mark.parametrize("options", ORDERS[:2], ids=str)
@pytest.mark.parametrize("is_cold", [False, True])
def test_only_on_a_cold_store_each_record_is_asked_for_once_before_it_is_read(store: Store, options, is_cold) -> None:
    fill(store, LARGE_RECORD_BYTES)
    asked: list[int] = []
    sent = 0
    with closing(incremental_range(store, pb.RangeRequest(key=b"k", range_end=b"l", **options))) as read:
        store.backend.cold_reads.is_cold = is_cold
        for chunk in read.records():
            sent += len(pb.RangeResponse.FromString(chunk).kvs)
            assert sent <= len(asked) or not is_cold
            assert len(read.wanted) <= PREFETCHED_KEYS
            asked += [large_records.revision_of(reference)[1] for reference in read.wanted]
            read.wanted.clear()
    assert asked == list(range(KEYS * is_cold))
