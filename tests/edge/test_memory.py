"""A server with a memory budget: shared output, paused sockets, and refunds."""

import pytest
import trio

from dualmode.edge.options import ServerOptions
from dualmode.http.engines import ENGINES
from dualmode.http.h1 import Http1ServerConnection
from dualmode.http.interface import STREAMED, ErrorCode, Fields
from dualmode.runtime.memory_budget import STALL_SECONDS, Account
from tests.budgets import is_unused, small_budget
from tests.edge import peers
from tests.edge.fakes import OK, BufferedRoute, RecordingSink, StreamedRoute, mux_with
from tests.edge.peers import H2Peer, dial, read_all, serving
from tests.harness.waiting import until

EVENT = bytes(range(256)) * 1000


@pytest.fixture(params=ENGINES, autouse=True)
def _engine(request, monkeypatch):
    monkeypatch.setattr(peers, "engine", request.param)


def serving_with(budget, sinks):
    """Serve /feed, whose sinks are appended to `sinks`, and /size, which returns the length of the body."""

    def feed(link, stream_id, head, body):
        link.start_response(stream_id, OK)
        sinks.append(RecordingSink(link, stream_id))
        return sinks[-1]

    size = BufferedRoute(lambda link, stream_id, head, body: link.respond(stream_id, OK, b"%d" % len(body)))
    size.body_limit = 1 << 20
    return serving(mux_with(feed=StreamedRoute(feed), size=size), options=ServerOptions(budget=budget))


async def subscribe(address, sinks):
    peer, count = H2Peer(await dial(address)), len(sinks)
    await peer.flush()
    await peer.pump()
    peer.open(b"/feed")
    await peer.flush()
    await until(lambda: len(sinks) > count)
    return peer


async def test_connections_share_large_output_until_it_is_written():
    budget, sinks = small_budget(1000, 2000), []
    async with serving_with(budget, sinks) as (_, address):
        clients = [await subscribe(address, sinks) for _ in range(3)]
        plain = await dial(address)
        await plain.send_all(b"GET /feed HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        await until(lambda: len(sinks) == 4)
        for sink in sinks:
            sink.link.send_data(1, EVENT)
        assert len(EVENT) < budget.responses.used_bytes < 1.1 * len(EVENT)
        for sink in sinks:
            sink.link.send_data(1, b"last", True)
        assert (await read_all(plain)).endswith(b"%x\r\n%b\r\n4\r\nlast\r\n0\r\n\r\n" % (len(EVENT), EVENT))
        await clients.pop().stream.aclose()
        for client in clients:
            assert await client.wait_for_response(1) == (200, EVENT + b"last")
        await until(lambda: is_unused(budget))


@pytest.mark.parametrize("cause", ["ceiling", "stall"])
async def test_unread_output_is_dropped_with_its_stream_when_the_memory_is_needed(cause):
    budget, sinks = small_budget(100_000, 2 * len(EVENT)), []
    async with serving_with(budget, sinks) as (_, address):
        client = await subscribe(address, sinks)
        await client.request(b"/size")
        link = sinks[0].link
        link.send_data(1, EVENT)
        claim = Account(budget, "other:1").responses.claim(50_000, list)
        for number in range(2):
            assert not claim.is_granted
            if cause == "ceiling":
                link.send_data(1, EVENT + b"%d" % number)
            else:
                link.tick(trio.current_time() + number * STALL_SECONDS)
        assert claim.is_granted
        assert sinks[0].events[-1] == ("reset", ErrorCode.INTERNAL_ERROR)
        assert await client.request(b"/size", b"abc") == (200, b"3")


@pytest.mark.parametrize("pool", ["requests", "arrivals"])
async def test_a_large_body_stays_in_its_socket_while_small_requests_are_served(pool):
    budget, head = small_budget(10_000), b"POST /size HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n"
    async with serving_with(budget, []) as (_, address), trio.open_nursery() as nursery:
        held, uploader = getattr(Account(budget, "other:1"), pool).take(10_000), await dial(address)
        await uploader.send_all(head % 0)
        await uploader.receive_some()
        nursery.start_soon(uploader.send_all, head % len(EVENT) + EVENT)
        await until(lambda: getattr(budget, pool).waiting_claims == 1)
        light = H2Peer(await dial(address))
        for _ in range(5):
            assert await light.request(b"/size", b"abc") == (200, b"3")
        assert budget.arrivals.used_bytes < len(EVENT) / 2
        held.release()
        assert (await uploader.receive_some()).endswith(b"%d" % len(EVENT))
        await until(lambda: is_unused(budget))


def test_large_websocket_output_is_charged_before_it_is_flushed():
    budget, http = small_budget(1000), Http1ServerConnection(lambda head: STREAMED)
    http.use_budget(Account(budget, "a:1"))
    http.receive(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", 0.0)
    http.start_response(1, Fields((b":status", b"101"), (b"connection", b"Upgrade"), (b"upgrade", b"websocket")))
    http.take_output()
    http.send_data(1, EVENT)
    assert budget.responses.used_bytes >= len(EVENT)
    http.send_data(1, b"last", True)
    assert http.take_output() == EVENT + b"last"
    assert is_unused(budget)
