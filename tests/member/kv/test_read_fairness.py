"""One client's many or large reads do not hold up the small reads of others."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.http.routing import PeerIdentity
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import LocalCall
from tests.budgets import charged_peer, is_unused, small_budget
from tests.member.harness import read_round, running_member, submit

GET = pb.RangeRequest(key=b"a").SerializeToString()
READS = {
    "get": ("range", GET),
    "range": ("range", pb.RangeRequest(key=b"a", range_end=b"b").SerializeToString()),
    "gets": ("txn", pb.TxnRequest(success=[{"request_range": {"key": b"a"}}]).SerializeToString()),
    "txn": ("txn", pb.TxnRequest(success=[{"request_range": {"key": b"a", "limit": 1}}]).SerializeToString()),
}


class RecordingCall(LocalCall):
    """A call from `host` that appends its host to `served` when it succeeds."""

    def __init__(self, host: str, served: list[str]) -> None:
        super().__init__(peer=PeerIdentity(f"{host}:1", is_tls=False))
        self._host, self._served = host, served

    def reply(self, message: bytes) -> None:
        self._served.append(self._host)
        super().reply(b"")


class SlowCall(RecordingCall):
    """A call whose response takes 1 ms of the event loop's time."""

    def reply(self, message: bytes) -> None:
        time.sleep(0.001)
        super().reply(message)


async def put_large_value(member: MemberServer) -> None:
    await submit(member, pb.PutRequest(key=b"a", value=bytes(500_000)))


@pytest.mark.slow
@pytest.mark.parametrize(("method", "message"), READS.values(), ids=READS)
async def test_a_burst_of_reads_is_queued_and_another_client_overtakes_it(
    tmp_path: Path, method: str, message: bytes
) -> None:
    """About 10 of the 1 ms responses are served immediately, and the rest are queued fairly by client."""
    async with running_member(tmp_path) as member:
        await put_large_value(member)
        served: list[str] = []
        calls = [*(SlowCall("greedy", served) for _ in range(100)), RecordingCall("modest", served)]
        with read_round(member):
            for call in calls:
                getattr(member.services.kv, method)(call, message)
        assert len(served) <= 11
        with trio.fail_after(20):
            for call in calls:
                await call.result()
        assert served.index("modest") <= 12


@pytest.mark.slow
@pytest.mark.parametrize(("method", "message"), READS.values(), ids=READS)
async def test_large_reads_wait_for_memory_and_small_ones_do_not(tmp_path: Path, method: str, message: bytes) -> None:
    async with running_member(tmp_path) as member:
        await put_large_value(member)
        budget = small_budget(100_000)
        peer = charged_peer(budget)
        held = peer.account.responses.take(100_000)
        abandoned, large, small = (LocalCall(peer=peer) for _ in range(3))
        for call in (abandoned, large):
            getattr(member.services.kv, method)(call, message)
        member.services.kv.range(small, pb.RangeRequest(key=b"other").SerializeToString())
        with trio.fail_after(20):
            await small.result()
            assert budget.responses.waiting_claims == 2
            abandoned.is_awaited = False
            held.release()
            assert len(await large.result()) > 500_000
        assert is_unused(budget)
