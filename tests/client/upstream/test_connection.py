"""The socket options of an upstream connection."""

import socket

import trio

from dualmode.client.upstream.connecting import connect
from dualmode.edge.flusher import Flusher
from dualmode.edge.mux import MuxBuilder
from dualmode.http.native import ClientConnection, Http2Options
from dualmode.urls import parse_url
from tests.edge.peers import serving


async def test_tcp_nodelay_is_set() -> None:
    """The connection relies on trio to set this option."""
    async with serving(MuxBuilder().build()) as (_, address), trio.open_nursery() as nursery:
        flusher = Flusher()
        flusher.start(nursery)
        connection = await connect(
            parse_url(f"http://{address}"), None, lambda: ClientConnection(Http2Options()), flusher, nursery.start_soon
        )
        assert connection._socket_stream.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        nursery.cancel_scope.cancel()
