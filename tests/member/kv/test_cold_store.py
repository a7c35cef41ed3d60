"""A member whose store is cold responds exactly as an applier that reads a warm store directly."""

from __future__ import annotations

import itertools
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.watch.catchup import WATCH_PREFETCH_BYTES
from dualmode.member.watch.watcher import WatchBounds
from dualmode.storage.backend import Backend
from dualmode.storage.cold_reads import STEP_SECONDS
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit
from tests.member.kv.incremental_reads import RANGE_OPTIONS
from tests.member.state.harness import ApplierHarness
from tests.rpc.calling import call_unary

KEYS = [b"k%02d" % number for number in range(24)]
ALL = {"key": b"k", "range_end": b"l"}
OPTIONS = [*RANGE_OPTIONS, {"limit": 1}, {"limit": 3, "keys_only": True}, {"sort_target": "VALUE", "keys_only": True}]


@pytest.fixture
def reference(tmp_path: Path) -> Iterator[ApplierHarness]:
    with closing(Backend.open(tmp_path / "reference")) as backend:
        yield ApplierHarness(Store(backend))


@pytest.fixture(params=[0, STEP_SECONDS / 3], ids=["in time", "overdue"])
async def member(request: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[MemberServer]:
    """Each reading of the clock advances it by the parameter, so that steps end early."""
    bounds = WatchBounds(slice_changes=5, large_revision_changes=6, large_slice_changes=2)
    async with running_member(tmp_path, watch_bounds=bounds) as member:
        monkeypatch.setattr(time, "perf_counter", itertools.count(100.0, request.param).__next__)
        yield member


def make_cold(member: MemberServer) -> None:
    backend = member.store.backend
    member.store.replace_backend(backend)  # This empties the store's caches.
    backend.cold_reads.measure_again()
    backend.cold_reads.is_cold = True


async def call(member: MemberServer, name: str, request: Any) -> Any:
    make_cold(member)
    handler = next(method.handler for method in member.methods() if method.name == name)
    with trio.fail_after(30):
        return getattr(pb, f"{name}Response").FromString(await call_unary(handler, request.SerializeToString()))


def without_headers(response: Any) -> Any:
    response.ClearField("header")
    for one in getattr(response, "responses", ()):
        without_headers(getattr(one, one.WhichOneof("response")))
    return response


async def check_txn(member: MemberServer, reference: ApplierHarness, **fields: Any) -> Any:
    expected = reference.apply(requests.TXN, request := pb.TxnRequest(**fields), pb.TxnResponse)
    assert without_headers(await call(member, "Txn", request)) == without_headers(expected), request
    return expected


async def check_range(member: MemberServer, reference: ApplierHarness, **fields: Any) -> Any:
    txn = pb.TxnRequest(success=[{"request_range": fields}])
    expected = without_headers(reference.apply(requests.TXN, txn, pb.TxnResponse).responses[0].response_range)
    assert without_headers(await call(member, "Range", pb.RangeRequest(**fields))) == expected, fields
    return expected


def random_writes(rng: Random) -> list[dict[str, Any]]:
    """Return deletions and puts of different keys. Most values are stored by reference."""
    return [
        {"request_delete_range": {"key": key, "prev_kv": True}}
        if rng.random() < 0.15
        else {
            "request_put": {
                "key": key,
                "value": rng.randbytes(rng.choice((1, *[LARGE_RECORD_BYTES] * 3))),
                "prev_kv": True,
            }
        }
        for key in rng.sample(KEYS, rng.choice((1, 1, 3, 8)))
    ]


def random_range(rng: Random, revision: int) -> dict[str, Any]:
    key, end = sorted(rng.sample(KEYS, 2))
    past = rng.choice((0, 0, rng.randint(1, revision)))
    return {"key": key, "range_end": rng.choice((b"", end, b"l")), "revision": past, **rng.choice(OPTIONS)}


@pytest.mark.slow
async def test_ranges_and_transactions(member: MemberServer, reference: ApplierHarness) -> None:
    rng = Random(1)
    for _ in range(40):
        key, end = sorted(rng.sample(KEYS, 2))
        limit = rng.choice(({"target": "VALUE", "value": b"\xe0"}, {"target": "VERSION", "version": 3}))
        compare = [{"key": key, "range_end": rng.choice((b"", end)), "result": "LESS", **limit}]
        reads = [{"request_range": random_range(rng, reference.store.revision)} for _ in range(2)]
        writes = [[*random_writes(rng), read] for read in reads]
        await check_txn(member, reference, compare=compare, success=writes[0], failure=writes[1])
        await check_txn(member, reference, compare=compare, success=reads, failure=reads[:1])
        for _ in range(2):
            await check_range(member, reference, **random_range(rng, reference.store.revision))


@pytest.mark.slow
async def test_every_page_of_a_list_counts_the_keys_that_remain(
    member: MemberServer, reference: ApplierHarness
) -> None:
    """A member remembers the count for the next page. A page in another order must not leave one behind."""
    rng = Random(2)
    for _ in range(15):
        await check_txn(member, reference, success=random_writes(rng))
    for limit, options in itertools.product((2, 5), ({"sort_order": "DESCEND"}, {"min_mod_revision": 9}, {})):
        await check_txn(member, reference, success=random_writes(rng))
        revision = reference.store.revision - rng.randrange(2)
        await check_range(member, reference, **ALL, limit=limit, revision=revision, **options)
        for key in KEYS[::2]:
            await check_range(member, reference, key=key + b"\0", range_end=b"l", limit=limit, revision=revision)


@pytest.mark.slow
@pytest.mark.parametrize("wants_previous", [True, False])
async def test_a_watch_of_the_past_gets_each_event_once_with_its_previous_record(
    member: MemberServer, reference: ApplierHarness, wants_previous: bool
) -> None:
    rng, expected = Random(3), []
    for _ in range(30):
        writes = random_writes(rng)
        response = await check_txn(member, reference, success=writes)
        for write, one in zip(writes, response.responses, strict=True):
            [previous] = one.response_delete_range.prev_kvs or [one.response_put.prev_kv]
            if "request_put" in write or previous.key:
                [fields] = write.values()
                expected.append((fields["key"], fields.get("value", b""), previous.value * wants_previous))
    make_cold(member)
    events: list[Any] = []
    request = pb.WatchCreateRequest(**ALL, start_revision=1, prev_kv=wants_previous)
    with LocalWatch(member.watch_hub, request) as watch, trio.fail_after(30):
        while len(events) < len(expected):
            events += (await watch.next()).events
    assert [(event.kv.key, event.kv.value, event.prev_kv.value) for event in events] == expected


@pytest.mark.plain
@pytest.mark.rocksdb
@pytest.mark.parametrize(("value_bytes", "window"), [(LARGE_RECORD_BYTES, 5), (WATCH_PREFETCH_BYTES // 3, 3)])
async def test_a_watch_of_the_past_prefetches_its_previous_records_in_small_windows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value_bytes: int, window: int
) -> None:
    bounds = WatchBounds(slice_changes=5, large_revision_bytes=WATCH_PREFETCH_BYTES)
    async with running_member(tmp_path, watch_bounds=bounds) as member:
        for _ in range(20):
            await submit(member, pb.PutRequest(key=b"k", value=bytes(value_bytes)))
        make_cold(member)
        windows, targets_before, events = [], member.store.targets_before, 0

        def note_window(changes: list[tuple[bytes, int]]) -> list[bytes]:
            windows.append([revision for _, revision in changes])
            return targets_before(changes)

        monkeypatch.setattr(member.store, "targets_before", note_window)
        monkeypatch.setattr(time, "perf_counter", lambda: 100.0)
        request = pb.WatchCreateRequest(key=b"k", start_revision=2, prev_kv=True)
        with LocalWatch(member.watch_hub, request) as watch, trio.fail_after(30):
            while events < 20:
                events += len((await watch.next()).events)
    assert (max(map(len, windows)), set(itertools.chain(*windows))) == (window, set(range(2, 22)))
    # Large events pause the watcher, which begins a new window when it continues.
    assert len(windows) == 20 // window or value_bytes > LARGE_RECORD_BYTES
