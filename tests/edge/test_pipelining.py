"""Pipelined HTTP/1.1 requests with large responses are served in order, even to a slow reader."""

from __future__ import annotations

import math
import sys
from functools import partial

import pytest
import trio

from dualmode import limits
from dualmode.edge.connection import LARGE_RESPONSE_BYTES
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import INPUT_CHUNK_BYTES, ServerOptions
from dualmode.edge.pipelining import PIPELINED_PER_SEND
from dualmode.http.h1 import Http1ServerConnection
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link
from tests.edge.fakes import OK, BufferedRoute
from tests.edge.peers import dial, serving
from tests.harness.waiting import until

REQUEST = b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"
MAX_HEAD_BYTES = 256


class LargeResponder:
    """A route that returns large responses."""

    def __init__(self, size_bytes: int = LARGE_RESPONSE_BYTES) -> None:
        self.size_bytes = size_bytes
        self.count = 0
        self.max_stack_depth = 0

    def respond(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        depth, frame = 0, sys._getframe()
        while frame.f_back is not None:
            depth, frame = depth + 1, frame.f_back
        self.max_stack_depth = max(depth, self.max_stack_depth)
        self.count += 1
        link.respond(stream_id, OK, bytes(self.size_bytes))


async def received(client: trio.SocketStream, at_least_bytes: int) -> int:
    """Read until the given number of bytes or EOF, and return how many were read."""
    size_bytes = 0
    while size_bytes < at_least_bytes and (data := await client.receive_some(1 << 20)):
        size_bytes += len(data)
    return size_bytes


async def test_pipelined_requests_are_not_served_recursively() -> None:
    """The handler's deepest call stack is the same for 30 pipelined requests as for 2."""
    responder, depths = LargeResponder(), []
    async with serving(MuxBuilder().path(b"/", BufferedRoute(responder.respond)).build()) as (_, address):
        for count in (2, 30):
            client = await dial(address)
            await client.send_all(REQUEST * count)
            assert await received(client, count * responder.size_bytes) >= count * responder.size_bytes
            depths.append(responder.max_stack_depth)
    assert depths[0] == depths[1]


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [LARGE_RESPONSE_BYTES, LARGE_RESPONSE_BYTES - 1])
async def test_responses_pause_while_the_client_does_not_read(size_bytes: int) -> None:
    responder, count = LargeResponder(size_bytes), 1000
    async with serving(MuxBuilder().path(b"/", BufferedRoute(responder.respond)).build()) as (server, address):
        client = await dial(address)
        await client.send_all(REQUEST * count)
        await client.send_eof()  # the EOF must not overtake the responses
        [connection] = server.connections
        await until(lambda: connection._socket_stream.unsent_bytes > limits.CONNECTION_UNSENT_BYTES)
        for _ in range(50):
            connection.tick(trio.current_time())
            server.flusher.flush()
        # Each chunk of input that has already been read may start one more request, whether or not there is room.
        chunks = math.ceil(len(REQUEST) * count / INPUT_CHUNK_BYTES)
        response_bytes = size_bytes + MAX_HEAD_BYTES
        max_bytes = limits.CONNECTION_UNSENT_BYTES + (1 + PIPELINED_PER_SEND + chunks) * response_bytes
        assert connection._socket_stream.unsent_bytes <= max_bytes
        assert await received(client, count * size_bytes) >= count * size_bytes
    assert responder.count == count


async def test_a_client_that_never_reads_is_disconnected() -> None:
    responder = LargeResponder()
    short_timeout_http1 = partial(Http1ServerConnection, idle_timeout_seconds=0.1)
    options = ServerOptions(http1=short_timeout_http1, linger_seconds=0.1, tick_seconds=0.02)
    async with serving(MuxBuilder().path(b"/", BufferedRoute(responder.respond)).build(), options=options) as (
        server,
        address,
    ):
        client = await dial(address)
        await client.send_all(REQUEST * 1000)
        await until(lambda: responder.count > 0)
        await until(lambda: not server.connections)
    assert responder.count < 1000
