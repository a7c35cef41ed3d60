"""In-process calls carry the caller's identity and report errors as etcd does."""

from pathlib import Path
from typing import Any, cast

import pytest
import trio

from dualmode import errors
from dualmode.api import concurrency
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.member.concurrency.local_client import LocalClient, LocalWatch, Services
from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.watcher import WatchBounds
from dualmode.rpc.calls import UnaryCall
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from tests.member.concurrency.client import MemberClient
from tests.member.harness import running_member

CALLER = LocalCall(CallMetadata(()), PeerIdentity("10.0.0.1:5", is_tls=True))


def local_client(handler: Any) -> LocalClient:
    return LocalClient(Services(handler, handler, handler, handler, cast(WatchHub, None)), CALLER)


async def test_calls_carry_the_identity_of_the_caller() -> None:
    """The Lock and Election services call KV in-process, with the metadata and address of their own client."""
    received: list[UnaryCall] = []

    def handler(call: UnaryCall, message: bytes) -> None:
        received.append(call)
        call.reply(b"")

    await local_client(handler).range(pb.RangeRequest(key=b"a"))
    await local_client(handler).delete(b"a")
    local_client(handler).start_txn(pb.TxnRequest())
    assert [(call.metadata, call.peer) for call in received] == [(CALLER.metadata, CALLER.peer)] * 3


@pytest.mark.parametrize("fails_asynchronously", [False, True])
async def test_errors_keep_their_message_and_get_code_unknown(fails_asynchronously: bool) -> None:
    def handler(call: UnaryCall, message: bytes) -> None:
        if fails_asynchronously:
            call.fail(errors.PERMISSION_DENIED())
        else:
            raise errors.PERMISSION_DENIED

    with pytest.raises(RpcError) as caught:
        await local_client(handler).txn(pb.TxnRequest())
    assert caught.value == RpcError(Code.UNKNOWN, "etcdserver: permission denied")
    local_client(handler).start_txn(pb.TxnRequest())  # the result is discarded


async def test_a_session_uses_the_given_lease_or_grants_one_for_lease_id_0() -> None:
    """`session` returns the ID of the lease that a lock or campaign will use."""

    def handler(call: UnaryCall, message: bytes) -> None:
        assert pb.LeaseGrantRequest.FromString(message) == pb.LeaseGrantRequest(TTL=60)
        call.reply(pb.LeaseGrantResponse(ID=9, TTL=60).SerializeToString())

    assert await local_client(handler).session(0) == 9
    assert await local_client(handler).session(-5) == -5


async def test_a_watch_delivers_events_from_its_start_revision(client: MemberClient) -> None:
    for value in (b"1", b"2"):
        await client.call("Put", key=b"a", value=value)
    hub = client.member.watch_hub
    with LocalWatch(hub, concurrency.watch(b"a", 3)) as watch, trio.fail_after(5):
        (event,) = (await watch.next()).events
        assert (event.kv.value, event.kv.mod_revision) == (b"2", 3)
        await client.call("DeleteRange", key=b"a")
        (event,) = (await watch.next()).events
        assert event.type == 1
    assert (hub.streams, hub.watchers) == (0, 0)


async def test_a_watch_closes_when_its_block_exits(client: MemberClient) -> None:
    with pytest.raises(ValueError, match="x"), LocalWatch(client.member.watch_hub, concurrency.watch(b"a", 1)):
        raise ValueError("x")
    assert client.member.watch_hub.streams == 0


async def test_a_watch_from_a_compacted_revision_fails(client: MemberClient) -> None:
    for _ in range(3):
        await client.call("Put", key=b"a")
    await client.call("Compact", revision=4)
    with LocalWatch(client.member.watch_hub, concurrency.watch(b"a", 2)) as watch, pytest.raises(RpcError) as caught:
        await watch.next()
    assert caught.value == errors.COMPACTED


async def test_a_rejected_watch_reports_the_reason(client: MemberClient) -> None:
    request = concurrency.watch(b"b", 1)
    request.range_end = b"a"
    with LocalWatch(client.member.watch_hub, request) as watch, pytest.raises(RpcError, match="range is empty"):
        await watch.next()


async def test_a_slow_reader_misses_no_events(tmp_path: Path) -> None:
    """50 KB of events are written before the first read, ten times the watch's limit on unsent bytes."""
    bounds = WatchBounds(unsent_bytes=5000)
    async with running_member(tmp_path, watch_bounds=bounds) as member, trio.open_nursery() as nursery:
        client = MemberClient(member, nursery)
        with LocalWatch(client.member.watch_hub, concurrency.watch(b"a", 1)) as watch:
            for number in range(50):
                await client.call("Put", key=b"a", value=b"%d" % number + b"." * 1000)
            seen: list[Any] = []
            with trio.fail_after(5):
                while len(seen) < 50:
                    seen += (await watch.next()).events
        assert [event.kv.mod_revision for event in seen] == list(range(2, 52))
