"""On a cold store, a read waits for its prefetch first and for memory second, and counts as waiting for both."""

import itertools
import time
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.http.routing import PeerIdentity
from dualmode.member.kv import read_queue
from dualmode.rpc.local_calls import LOCAL, LocalCall
from tests.budgets import charged_peer, is_unused, small_budget
from tests.member.cluster.group import outcome
from tests.member.harness import QUICK_DISK, read_round, running_member, submit

pytestmark = pytest.mark.usefixtures("mock_clock")

READS = {
    "get": pb.RangeRequest(key=b"a"),
    "get with options": pb.RangeRequest(key=b"a", serializable=True, limit=1),
    "gets": pb.TxnRequest(success=[{"request_range": {"key": b"a"}}]),
    "txn": pb.TxnRequest(compare=[{"key": b"a"}], failure=[{"request_range": {"key": b"a"}}]),
}
every_read = pytest.mark.parametrize("read", READS.values(), ids=READS)


class ColdMember:
    """A member with one key, whose prefetches fetch nothing and end when the test says so."""

    def __init__(self):
        self.member = None
        self.prefetches = []

    def evict(self):
        store = self.member.store
        store.replace_backend(store.backend)
        store.backend.cold_reads.is_cold = True

    def start(self, request, peer=LOCAL):
        call, kv = LocalCall(peer=peer), self.member.services.kv
        try:
            (kv.range if isinstance(request, pb.RangeRequest) else kv.txn)(call, request.SerializeToString())
        except errors.RpcError as error:
            call.fail(error)
        return call

    async def end_prefetches(self):
        await wait_all_tasks_blocked()
        assert self.prefetches
        while self.prefetches:
            self.prefetches.pop()()
        await wait_all_tasks_blocked()


@asynccontextmanager
async def cold_member(directory, value=b"value"):
    cold = ColdMember()
    environment = replace(QUICK_DISK, start_prefetch=lambda work, on_done: cold.prefetches.append(on_done))
    async with running_member(directory, environment=environment, segment_bytes=1 << 20, fsync=False) as cold.member:
        if cold.member.store.backend.thread_reads is None:
            pytest.skip("only RocksDB prefetches")
        await submit(cold.member, pb.PutRequest(key=b"a", value=value))
        cold.evict()
        yield cold


@every_read
async def test_a_read_claims_no_memory_during_its_prefetch_and_starts_none_with_its_claim(tmp_path, read):
    async with cold_member(tmp_path, bytes(200_000)) as cold:
        budget = small_budget(100_000)
        peer = charged_peer(budget)
        taken = peer.account.responses.take(100_000)
        call = cold.start(read, peer)
        await wait_all_tasks_blocked()
        assert budget.responses.waiting_claims == 0
        await cold.end_prefetches()
        assert (call.is_over, budget.responses.waiting_claims) == (False, 1)
        cold.evict()
        taken.release()
        await wait_all_tasks_blocked()
        assert (call.is_over, cold.prefetches, is_unused(budget)) == (True, [], True)
        assert len(await call.result()) > 200_000


@pytest.mark.plain
async def test_the_limit_on_a_connections_waiting_reads_includes_prefetches(tmp_path, monkeypatch):
    monkeypatch.setattr(read_queue, "_WAITING_READS", len(READS))
    async with cold_member(tmp_path) as cold:
        for _ in range(2):
            cold.evict()
            abandoned, *accepted = [cold.start(read) for read in READS.values()]
            refused = [cold.start(read) for read in READS.values()]
            accepted.append(cold.start(READS["get"], PeerIdentity("other:1", is_tls=False)))
            abandoned.is_awaited = False
            await cold.end_prefetches()
            assert all(call.is_over for call in (abandoned, *accepted, *refused))
            assert await outcome(abandoned) == errors.REQUEST_CANCELED
            assert [await outcome(call) for call in refused] == [errors.TOO_MANY_REQUESTS] * len(READS)
            assert all([b"value" in await call.result() for call in accepted])


async def test_a_shutdown_fails_only_the_reads_that_still_wait_for_a_prefetch_or_for_memory(tmp_path):
    async with cold_member(tmp_path, b"value" * 40_000) as cold:
        peers = [charged_peer(small_budget(100_000)) for _ in range(2)]
        taken = [peer.account.responses.take(100_000) for peer in peers]
        served, short = [cold.start(READS["get"], peer) for peer in peers]
        await cold.end_prefetches()
        taken[0].release()
        await wait_all_tasks_blocked()
        cold.evict()
        waiting = [short, *map(cold.start, READS.values())]
    assert all(call.is_over for call in waiting)
    assert [await outcome(call) for call in waiting] == [errors.STOPPED] * len(waiting)
    assert b"value" in await served.result()


@every_read
async def test_a_burst_of_small_reads_is_queued_once_it_has_taken_its_time(tmp_path, monkeypatch, read):
    """The key is cached, so no read prefetches. Each reading of the clock advances it by 1 ms."""
    async with cold_member(tmp_path) as cold:
        cold.member.store.get(b"a")
        monkeypatch.setattr(time, "perf_counter", itertools.count(1.0, 0.001).__next__)
        with read_round(cold.member):
            calls = [cold.start(read) for _ in range(30)]
        assert 1 < sum(call.is_over for call in calls) <= 11
        await wait_all_tasks_blocked()
        assert all(call.is_over for call in calls)
