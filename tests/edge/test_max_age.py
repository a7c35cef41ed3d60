"""The maximum age of a connection."""

from __future__ import annotations

import h2.events
import pytest

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from tests.edge.peers import H2Peer, dial, read_all, serving
from tests.edge.toy import Streamed, echo

MUX = MuxBuilder().path(b"/echo", Streamed(echo)).build()


def tick_after(server: Server, seconds: float) -> None:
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


async def test_an_idle_http1_connection_is_closed() -> None:
    async with serving(MUX, options=ServerOptions(max_age_seconds=100)) as (server, address):
        stream = await dial(address)
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 404")
        tick_after(server, 111)
        assert await read_all(stream) == b""


async def test_a_call_in_transit_is_served_after_the_first_goaway_of_a_quiet_connection() -> None:
    async with serving(MUX, options=ServerOptions(max_age_seconds=100, tick_seconds=3600)) as (server, address):
        peer = H2Peer(await dial(address))
        await peer.request(b"/")
        await peer.request(b"/")  # The acknowledgement of SETTINGS has now arrived.
        tick_after(server, 111)
        assert (await peer.request(b"/"))[0] == 404
