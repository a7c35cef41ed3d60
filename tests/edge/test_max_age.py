"""The maximum age of a connection."""

from __future__ import annotations

import h2.events
import pytest
import trio

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import TICKS_PER_ROUND, Server
from tests.edge.fakes import StreamedRoute, echo
from tests.edge.peers import H2Peer, dial, read_all, serving
from tests.harness.waiting import until

MUX = MuxBuilder().path(b"/echo", StreamedRoute(echo)).build()


def tick_after(server: Server, seconds: float) -> None:
    """Tick all connections as if `seconds` had passed."""
    with server.flusher:
        for connection in list(server.connections):
            connection.tick(server.now() + seconds)


async def has_goaway(peer: H2Peer, stream_id: int) -> bool:
    """Echo a byte on an open stream, and return whether a GOAWAY has arrived before it."""
    echoed = peer.body(stream_id)
    peer.h2.send_data(stream_id, b"x")
    await peer.flush()
    while peer.body(stream_id) == echoed:
        assert not peer.is_ended
        await peer.pump()
    return any(isinstance(event, h2.events.ConnectionTerminated) for event in peer.events)


@pytest.mark.parametrize("grace_seconds", [100, 0])
async def test_goaway_comes_first_and_open_streams_get_the_grace_period(grace_seconds: float) -> None:
    """The maximum age has a jitter of 10%. A grace period of 0 is unlimited."""
    options = ServerOptions(max_age_seconds=1000, max_age_grace_seconds=grace_seconds, tick_seconds=3600)
    async with serving(MUX, options=options) as (server, address):
        peer = H2Peer(await dial(address))
        await peer.request(b"/")
        stream_id = peer.open(b"/echo", end=False)
        await has_goaway(peer, stream_id)
        tick_after(server, 850)
        assert not await has_goaway(peer, stream_id)
        tick_after(server, 1100)
        assert await has_goaway(peer, stream_id)
        tick_after(server, 1150)
        assert await has_goaway(peer, stream_id)
        tick_after(server, 1201)
        assert len(server.connections) == (0 if grace_seconds else 1)


async def test_an_idle_http1_connection_is_closed_at_its_maximum_age() -> None:
    async with serving(MUX, options=ServerOptions(max_age_seconds=100)) as (server, address):
        stream = await dial(address)
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 404")
        tick_after(server, 111)
        assert await read_all(stream) == b""


async def test_a_busy_http1_connection_announces_its_maximum_age_in_the_next_response() -> None:
    request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"
    async with serving(MUX, options=ServerOptions(max_age_seconds=0.001, tick_seconds=3600)) as (server, address):
        stream = await dial(address)
        await stream.send_all(request)
        await stream.receive_some()
        tick_after(server, 0.1)
        await stream.send_all(request)
        assert b"Connection: close" in await read_all(stream)


async def test_a_call_in_transit_is_served_after_the_first_goaway_of_a_quiet_connection() -> None:
    """The connection passes its maximum age, but a request sent before the client saw GOAWAY still gets its 404."""
    async with serving(MUX, options=ServerOptions(max_age_seconds=100, tick_seconds=3600)) as (server, address):
        peer = H2Peer(await dial(address))
        await peer.request(b"/")
        await peer.request(b"/")  # The acknowledgement of SETTINGS has now arrived.
        tick_after(server, 111)
        assert (await peer.request(b"/"))[0] == 404


@pytest.mark.slow
async def test_every_connection_is_checked_within_one_round_of_ticks_even_while_others_close() -> None:
    """Revocation is checked at the same ticks as the age, and has a promised deadline."""
    open_at_tick: list[int] = []

    def count_open(now: float) -> None:
        if now > trio.current_time():
            open_at_tick.append(sum(not connection.is_ending for connection in server.connections))

    options = ServerOptions(max_age_seconds=1000, max_age_grace_seconds=1, tick_seconds=0.01, on_tick=(count_open,))
    async with serving(MUX, options=options) as (server, address):
        peers = [H2Peer(await dial(address)) for _ in range(32)]
        for peer in peers:
            await peer.request(b"/")
            await has_goaway(peer, peer.open(b"/echo", end=False))
        tick_after(server, 1100)  # past the maximum age, so all get GOAWAY
        server.now = lambda: trio.current_time() + 1200  # past the grace period, so a checked connection closes
        await until(lambda: len(open_at_tick) > TICKS_PER_ROUND)
        assert (open_at_tick[0], open_at_tick[TICKS_PER_ROUND]) == (32, 0)
