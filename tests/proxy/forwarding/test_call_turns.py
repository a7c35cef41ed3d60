"""A client's calls wait at the proxy while it has not received the responses to too many earlier ones."""

from contextlib import asynccontextmanager

import pytest
import trio

from dualmode.edge.mux import MuxBuilder
from dualmode.errors import RpcError
from dualmode.proxy.forwarding.call_turns import CallTurns
from dualmode.proxy.forwarding.grpc_route import GrpcForwardRoute
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS
from dualmode.rpc.timeouts import Deadlines
from dualmode.urls import parse_address
from tests.client.channel import open_channel
from tests.edge.peers import H2Peer, dial, serving, until
from tests.proxy.grpc_member import OK_TRAILERS, RANGE, RESPONSE_HEAD, Member
from tests.proxy.mock_members import upstreams_to
from tests.rpc.fake_link import FakeLink


@asynccontextmanager
async def proxy_with_two_turns(response_bytes):
    member, turns = Member(b"m"), CallTurns(2)
    member.behaviour = lambda link, stream_id, head, body: link.respond(
        stream_id, RESPONSE_HEAD, frame(bytes(response_bytes)), OK_TRAILERS
    )
    async with serving(member.mux()) as (_, address), trio.open_nursery() as nursery:
        upstreams = upstreams_to([parse_address(address)])
        nursery.start_soon(upstreams.run)
        nursery.start_soon(turns.run)
        mux = MuxBuilder().grpc_fallback(GrpcForwardRoute(upstreams, Deadlines(), turns)).build()
        async with serving(mux) as (_, address), open_channel(f"http://{address}") as channel:
            yield member, address, channel
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("request_bytes", "response_bytes"), [(1, 1), (1, 10_000), (1, 300_000), (100_000, 1)])
async def test_a_client_that_reads_gets_every_response(request_bytes, response_bytes):
    sizes = []

    async def read():
        sizes.append(len(await channel.unary(RANGE, bytes(request_bytes))))

    async with proxy_with_two_turns(response_bytes) as (_, _, channel), trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(read)
    assert sizes == [response_bytes] * 10


async def test_a_client_that_does_not_read_holds_back_only_its_own_calls():
    async with proxy_with_two_turns(100_000) as (member, address, channel):
        peer = H2Peer(await dial(address))
        for _ in range(6):
            stream_id = peer.open(RANGE.encode(), (b"content-type", b"application/grpc"), end=False)
            peer.h2.send_data(stream_id, frame(b"k"), True)
        await peer.flush()
        await until(lambda: len(member.requests) == 2)
        await channel.unary(RANGE, b"k")
        assert len(member.requests) == 3
        peer.h2.reset_stream(1)
        await peer.flush()
        await until(lambda: len(member.requests) == 4)


async def test_waiting_calls_fail_if_the_client_reads_nothing_for_too_long(autojump_clock):
    turns, link = CallTurns(1), FakeLink()
    link.unsent = 1 << 30
    async with trio.open_nursery() as nursery:
        nursery.start_soon(turns.run)
        async with turns.turn(1, link, 1):
            pass
        with pytest.raises(RpcError, match="not reading"):
            async with turns.turn(1, link, 3):
                pass
        assert trio.current_time() == pytest.approx(READER_TIMEOUT_SECONDS, abs=0.1)
        nursery.cancel_scope.cancel()


async def test_waiting_calls_outlast_the_timeout_while_the_client_reads_slowly(autojump_clock):
    turns, link = CallTurns(1), FakeLink()
    link.unsent = 1 << 30

    async def read_slowly():
        for _ in range(3):
            await trio.sleep(READER_TIMEOUT_SECONDS * 0.4)
            link.unsent -= 1
        link.unsent = 0

    async with trio.open_nursery() as nursery:
        nursery.start_soon(turns.run)
        nursery.start_soon(read_slowly)
        for stream_id in (1, 3):
            async with turns.turn(1, link, stream_id):
                pass
        assert trio.current_time() > READER_TIMEOUT_SECONDS
        nursery.cancel_scope.cancel()
