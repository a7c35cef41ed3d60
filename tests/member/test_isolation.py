"""A member's shared work survives one client's failures, bursts and stalls."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.member.client_calls import MOST_VERSIONS, OTHER_VERSION, ClientCalls
from dualmode.member.replica.reads import Read
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import AwaitableReply, LocalCall
from dualmode.rpc.metadata import CallMetadata
from dualmode.runtime.memory_budget import Account
from tests.budgets import charged_peer, is_unused, small_budget
from tests.edge.peers import until
from tests.member.harness import read_round, running_member, submit
from tests.member.watch.fakes import FakeStream
from tests.rpc.calling import call_unary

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
                getattr(member.kv, method)(call, message)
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
            getattr(member.kv, method)(call, message)
        member.kv.range(small, pb.RangeRequest(key=b"other").SerializeToString())
        with trio.fail_after(20):
            await small.result()
            assert budget.responses.waiting_claims == 2
            abandoned.is_awaited = False
            held.release()
            assert len(await large.result()) > 500_000
        assert is_unused(budget)


@pytest.mark.slow
async def test_a_watch_waits_for_memory_and_then_receives_every_event(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        hub, client, budget = member.watch_hub, FakeStream(), small_budget(100_000)
        stream = hub.open_stream(client)
        stream.account, stream.on_memory = Account(budget, "a:1"), partial(hub.drained, stream)
        hub.create(stream, pb.WatchCreateRequest(key=b"a"), 0.0)
        held = stream.account.responses.take(200_000)
        await put_large_value(member)
        await submit(member, pb.PutRequest(key=b"a"))
        assert len(client.sent) == 1
        held.release()
        with trio.fail_after(20):
            await until(lambda: not stream.lagging)
        events = [event for sent in client.sent for event in pb.WatchResponse.FromString(sent).events]
        assert [len(event.kv.value) for event in events] == [500_000, 0]
        hub.close_stream(stream)
        assert is_unused(budget)


async def test_an_exception_in_a_waiting_read_fails_only_that_read() -> None:
    reply = AwaitableReply()
    Read(lambda: {}["key"], reply, 0.0).serve()
    with pytest.raises(RpcError) as caught:
        await reply.result()
    assert caught.value.code is Code.INTERNAL


@pytest.mark.slow
async def test_nested_transactions_cannot_multiply_operations_without_limit(tmp_path: Path) -> None:
    """Each level nests the previous one in both branches, so 13 levels hold about 16,000 operations."""
    request = pb.TxnRequest()
    for _ in range(13):
        request = pb.TxnRequest(success=[{"request_txn": request}], failure=[{"request_txn": request}])
    async with running_member(tmp_path) as member:
        with pytest.raises(RpcError) as caught:
            await call_unary(member.kv.txn, request.SerializeToString())
        assert caught.value == errors.TOO_MANY_OPERATIONS


@pytest.mark.slow
async def test_client_api_version_labels_are_limited_and_the_excess_is_counted_as_other(tmp_path: Path) -> None:
    """Of 103 calls, 31 distinct versions get a label. The overlong version and 70 later ones count as "other"."""
    async with running_member(tmp_path) as member:
        calls = ClientCalls(member.replica)
        for version in (b"3" * 100, b"3.5", *(b"%d" % number for number in range(100)), b"3.5"):
            calls.before(CallMetadata(((b"client-api-version", version),)), member.kv.methods()[0])
    counts = calls.counts()
    assert (len(counts), sum(counts.values())) == (MOST_VERSIONS, 103)
    assert (counts["unary", "3.5"], counts["unary", OTHER_VERSION]) == (2, 71)


@pytest.mark.slow
async def test_the_memory_of_watches_is_limited_per_connection(tmp_path: Path) -> None:
    """A watch with a 10,000-byte key fits twice into the rest of the budget. Another connection uses the reserve."""
    async with running_member(tmp_path) as member:
        hub, budget = member.watch_hub, small_budget(100_000)
        accounts = {address: Account(budget, address) for address in ("a:1", "a:2")}
        accounts["a:1"].standing.take(60_000)

        def is_created(address: str) -> bool:
            client = FakeStream()
            stream = hub.open_stream(client)
            stream.account = accounts[address]
            hub.create(stream, pb.WatchCreateRequest(key=bytes(10_000)), 0.0)
            return not pb.WatchResponse.FromString(client.sent[0]).canceled

        assert [is_created(address) for address in ("a:1", "a:1", "a:1", "a:2")] == [True, True, False, True]
        for stream in hub.open_streams()[:2]:
            hub.close_stream(stream)
        assert is_created("a:1")
