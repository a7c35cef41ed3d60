"""Upstream writes that are deferred to the end of the server's read round."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest

from dualmode.client.upstream.connection import SharedRounds, UpstreamConnection
from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.edge.socket_stream import SocketStream
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints.probing import request_head
from dualmode.urls import Url

TARGET = Url("http", "127.0.0.1", 1)


class Case:
    """A connection in a read round, and the member's end of its socket."""

    def __init__(self, proxy_socket: socket.socket, member: socket.socket) -> None:
        self.flusher, self.member = Flusher(), member
        self.connection = UpstreamConnection(
            SocketStream(proxy_socket, print, print), ClientConnection(), TARGET, self.flusher
        )
        self.connection.rounds = SharedRounds(Polling(self.flusher), self.flusher)
        self.may_have_left: list[bool] = []
        member.setblocking(False)
        self.flusher.begin_round()

    def forward(self, body: bytes) -> None:
        sink: Any = self
        with self.flusher:
            self.connection.open_stream(request_head(TARGET, b"/etcdserverpb.KV/Put"), sink, body, True)

    def on_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
        self.may_have_left.append(may_have_left)

    def received(self) -> bytes:
        try:
            return self.member.recv(65536)
        except BlockingIOError:
            return b""


@pytest.fixture
async def case() -> AsyncIterator[Case]:
    proxy_socket, member = socket.socketpair()
    with proxy_socket, member:
        yield Case(proxy_socket, member)


async def test_requests_forwarded_during_one_read_round_of_the_server_are_written_together_at_its_end(
    case: Case,
) -> None:
    """A round is one pass of the server over its readable client sockets. `received` reads the member's socket."""
    case.forward(b"first")
    case.forward(b"second")
    assert case.received() == b""
    case.flusher.end_round()
    written = case.received()
    assert b"first" in written
    assert b"second" in written


async def test_a_request_reported_as_unsent_is_never_sent(case: Case) -> None:
    """A protocol error closes the connection while the request is still buffered, so it is reported as unsent.

    It is then retried at another member, and sending it after all could apply a write twice.
    """
    case.forward(b"a write")
    case.connection._process(b"this is not an HTTP/2 frame", 0.0)
    case.flusher.end_round()
    assert case.may_have_left == [False]
    assert b"a write" not in case.received()
