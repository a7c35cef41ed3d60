"""A member with a cold store looks up no record on its event loop, and responds as it would without prefetching."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.prefetching.prefetcher import COLD_PERIOD_SECONDS, JOB_TIMEOUT_SECONDS, THREADS, start_in_thread
from dualmode.member.server import MemberServer
from dualmode.member.watch.watcher import WatchBounds
from dualmode.rpc.local_calls import LocalCall
from dualmode.runtime.fair_queue import Party
from dualmode.runtime.platform import ProcessorWaits
from dualmode.storage.layout import LARGE_RECORD_BYTES, RECORDS_FROM
from tests.member.harness import QUICK_DISK, running_member, submit
from tests.rpc.iterations import IterationCounter
from tests.storage.wal.disk import FaultyDisk, no_space_error

pytestmark = pytest.mark.usefixtures("mock_clock")

KEYS = [b"k%02d" % number for number in range(40)]
ALL = {"key": b"k", "range_end": b"l"}
READ_SECONDS = 0.005
#: Those that fill a step, for each of a request's inline attempt and its first incremental step.
MOST_READS_IN_ITERATION = 12


class SlowEngine:
    """An engine that counts the lookups of records on the event loop. Only they advance `time.perf_counter`."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self.iterations = IterationCounter()
        self.reads = Counter[int]()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)

    def _count(self, keys: list[bytes]) -> None:
        self.reads[self.iterations.number] += sum(key >= RECORDS_FROM for key in keys)

    def get(self, key: bytes, is_reused: bool = True) -> bytes | None:
        return self.get_many([key])[0]

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        self._count(keys)
        return self._engine.get_many(keys)

    def snapshot(self, walked: Any) -> Any:
        snapshot = self._engine.snapshot(walked)

        def rows(low: bytes, high: bytes, *limits: int) -> Any:
            self._count([low] if high == low + b"\0" else [])
            return snapshot.rows(low, high, *limits)

        return SimpleNamespace(rows=rows)


def puts(keys: list[bytes], value: bytes, **options: Any) -> pb.TxnRequest:
    return pb.TxnRequest(success=[{"request_put": {"key": key, "value": value + key, **options}} for key in keys])


@asynccontextmanager
async def slow_member(directory: Path, start_prefetch: Any = start_in_thread, **options: Any) -> AsyncIterator[Any]:
    """Yield a member with empty caches, and its blocking reads. Revisions 3 and 4 rewrite keys, and 4 is large."""
    environment, bounds = replace(QUICK_DISK, start_prefetch=start_prefetch), WatchBounds(large_revision_changes=16)
    async with running_member(directory, environment=environment, watch_bounds=bounds, **options) as member:
        if member.store.backend.thread_reads is None:
            pytest.skip("only RocksDB prefetches")
        await submit(member, pb.LeaseGrantRequest(ID=1, TTL=1000))
        for number, keys in enumerate((KEYS, KEYS[:15], KEYS[15:])):
            await perform(member, puts(keys, bytes(LARGE_RECORD_BYTES + number), lease=1))
        backend = member.store.backend
        member.store.replace_backend(backend)
        engine = backend._engine = SlowEngine(backend._engine)
        trio.lowlevel.add_instrument(engine.iterations)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "perf_counter", lambda: 1 + engine.reads.total() * READ_SECONDS)
            patch.setattr(ProcessorWaits, "seconds", lambda _: 0.0)  # Real waits are no part of that time.
            # Applying gets as long a turn as other tasks took, so a garbage collection would allow many steps.
            patch.setattr(time, "thread_time", lambda: 0.0)
            yield member, engine.reads


def start(member: MemberServer, request: Any) -> LocalCall:
    name, call = type(request).__name__.removesuffix("Request"), LocalCall()
    next(method for method in member.methods() if method.name == name).handler(call, request.SerializeToString())
    return call


async def perform(member: MemberServer, request: Any) -> Any:
    if not isinstance(request, pb.WatchCreateRequest):
        return await start(member, request).result()
    events = []
    with LocalWatch(member.watch_hub, request) as watch:
        while len(events) < len(KEYS):
            events += (await watch.next()).events
    return events


REQUESTS = {
    "get": pb.RangeRequest(key=b"k01"),
    "get with options": pb.RangeRequest(key=b"k01", serializable=True),
    "past get": pb.RangeRequest(key=b"k01", revision=2),
    "page": pb.RangeRequest(**ALL, limit=30),
    "past list": pb.RangeRequest(**ALL, revision=3),
    "past keys": pb.RangeRequest(**ALL, revision=2, keys_only=True),
    "sorted list": pb.RangeRequest(**ALL, sort_target="MOD", sort_order="DESCEND"),
    "first by age": pb.RangeRequest(**ALL, sort_target="CREATE", sort_order="ASCEND", limit=1),
    "gets": pb.TxnRequest(success=[{"request_range": {"key": key}} for key in KEYS]),
    "reading txn": pb.TxnRequest(compare=[{"key": b"k01"}], failure=[{"request_range": ALL}]),
    "put": pb.PutRequest(key=b"k01", prev_kv=True),
    "puts": puts(KEYS, b""),
    "put and list": pb.TxnRequest(success=[{"request_put": {"key": b"k01"}}, {"request_range": ALL}]),
    "compared range": pb.TxnRequest(
        compare=[{**ALL, "target": "VALUE", "result": "GREATER"}], success=[{"request_put": {"key": b"other"}}]
    ),
    "deletion": pb.DeleteRangeRequest(**ALL, prev_kv=True),
    "revocation": pb.LeaseRevokeRequest(ID=1),
    "watch": pb.WatchCreateRequest(**ALL, start_revision=3, prev_kv=True),
}


def fail_prefetch(work: Callable[[], None], on_done: Callable[[], None]) -> None:
    on_done()


@pytest.mark.parametrize("name", REQUESTS)
async def test_no_read_blocks_unless_prefetches_fail_and_then_only_a_few_in_a_row(tmp_path, name):
    async with slow_member(tmp_path / "failing", fail_prefetch) as (member, failing_reads):
        expected = await perform(member, REQUESTS[name])
    async with slow_member(tmp_path / "working") as (member, reads):
        member.store.backend.cold_reads.is_cold = True
        response = await perform(member, REQUESTS[name])
    assert response == expected
    assert reads.total() == 0
    assert 0 < max(failing_reads.values()) <= MOST_READS_IN_ITERATION


@pytest.mark.parametrize("revision", [0, 2])
async def test_a_streamed_get_is_still_streamed_after_its_prefetch(tmp_path, revision):
    request = pb.RangeRequest(key=b"k01", revision=revision)
    async with slow_member(tmp_path) as (member, reads):
        member.store.backend.cold_reads.is_cold = True
        call = LocalCall()
        next(one for one in member.methods() if one.name == "RangeStream").handler(call, request.SerializeToString())
        streamed = pb.RangeStreamResponse.FromString(await call.result())
        assert reads.total() == 0
        assert streamed.range_response == pb.RangeResponse.FromString(await perform(member, request))


@pytest.mark.parametrize("options", [{}, {"min_mod_revision": 4}, {"sort_target": "VERSION"}], ids=str)
async def test_a_list_of_keys_loads_no_record(tmp_path, options):
    async with slow_member(tmp_path, fail_prefetch) as (member, reads):
        keys = await perform(member, pb.RangeRequest(**ALL, **options, keys_only=True))
        assert reads.total() == 0
        expected = pb.RangeResponse.FromString(await perform(member, pb.RangeRequest(**ALL, **options)))
    for kv in expected.kvs:
        kv.value = b""
    assert keys == expected.SerializeToString()


async def test_a_past_get_waits_for_its_record_without_a_task_that_would_hold_it(tmp_path, monkeypatch):
    async with slow_member(tmp_path) as (member, reads):
        member.store.backend.cold_reads.is_cold = True
        monkeypatch.setattr(
            LocalCall, "spawn", lambda *_: pytest.fail("a burst of such tasks exceeds the memory limit")
        )
        [kv] = pb.RangeResponse.FromString(await perform(member, REQUESTS["past get"])).kvs
        assert (kv.mod_revision, reads.total()) == (2, 0)


@pytest.mark.parametrize("is_write_last", [False, True])
async def test_neither_writes_nor_reads_keep_all_threads(tmp_path, is_write_last):
    held, done, client = [], trio.Event(), Party("user", "connection")
    async with slow_member(tmp_path, lambda work, on_done: held.append(on_done)) as (member, _):
        member.resources.prefetcher.start([b"Kmany"] * 10_000, client if is_write_last else None)
        await trio.testing.wait_all_tasks_blocked()
        member.resources.prefetcher.start([b"Kone"], None if is_write_last else client).on_done = done.set
        for _ in range(THREADS + 4):
            held.pop(0)()
            await trio.testing.wait_all_tasks_blocked()
        assert done.is_set()


@pytest.mark.parametrize(("is_write", "share"), [(True, 3 / 4), (False, 1 / 4)])
async def test_writes_get_three_quarters_of_a_busy_disk_and_reads_the_rest(tmp_path, is_write, share):
    """A job has 8 targets, so the second prefetch needs 60 jobs of its own."""
    held, done, client = [], trio.Event(), Party("user", "connection")
    async with slow_member(tmp_path, lambda work, on_done: held.append(on_done)) as (member, _):
        member.resources.prefetcher.start([b"Kmany"] * 10_000, client if is_write else None)
        await trio.testing.wait_all_tasks_blocked()
        member.resources.prefetcher.start([b"Ksome"] * 480, None if is_write else client).on_done = done.set
        jobs = -THREADS  # These were running already.
        while not done.is_set():
            held.pop(0)()
            await trio.testing.wait_all_tasks_blocked()
            jobs += 1
        assert jobs == pytest.approx(60 / share, abs=3)


async def test_slow_reads_turn_prefetching_on_and_one_confirms_it_after_each_period(tmp_path):
    async with slow_member(tmp_path) as (member, reads):
        totals = []
        for keys in (KEYS[:20], KEYS[20:]):
            for key in keys:
                await perform(member, pb.RangeRequest(key=key))
            totals.append(reads.total())
            member.resources.prefetcher.tick(trio.current_time())
            member.resources.prefetcher.tick(trio.current_time() + COLD_PERIOD_SECONDS)
        assert totals == [5, 6]


async def test_requests_stop_waiting_for_threads_that_hang(tmp_path, mock_clock):
    async with slow_member(tmp_path, lambda work, on_done: None) as (member, _):
        member.store.backend.cold_reads.is_cold = True
        calls = [start(member, REQUESTS[name]) for name in ("put", "get", "page")]
        await trio.testing.wait_all_tasks_blocked()
        assert not any(call.is_over for call in calls)
        mock_clock.jump(JOB_TIMEOUT_SECONDS)
        await trio.testing.wait_all_tasks_blocked()
        assert all(call.is_over for call in calls)


async def test_a_write_that_waits_for_its_prefetch_is_applied_although_the_next_one_finds_the_log_full(tmp_path):
    disk, held = FaultyDisk(), []
    async with slow_member(tmp_path, lambda work, on_done: held.append(on_done), disk=disk.calls) as (member, _):
        member.store.backend.cold_reads.is_cold = True
        first = start(member, REQUESTS["put"])
        await trio.testing.wait_all_tasks_blocked()
        disk.faults["write"] = no_space_error
        second = start(member, REQUESTS["put"])
        await trio.testing.wait_all_tasks_blocked()
        assert not first.is_over
        held[0]()
        await trio.testing.wait_all_tasks_blocked()
        assert (first.is_over, second.is_over) == (True, False)
