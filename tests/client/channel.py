"""A client that exposes its connection to tests. The connection is opened on demand and reopened after a failure.

    async with open_channel(url) as channel:
        await channel.unary(path, message)

Any number of tasks may share a channel.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from dualmode import limits
from dualmode.client.request_heads import Metadata, request_pairs
from dualmode.client.status import lost
from dualmode.client.upstream.calls import ClientStream, ConnectionCalls
from dualmode.client.upstream.connecting import connect
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.edge.flusher import Flusher
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.errors import PeerError
from dualmode.http.interface import Fields, HttpClientConnection
from dualmode.http.native import ClientConnection
from dualmode.urls import Url, parse_address


class Channel(ConnectionCalls):
    """A channel to one server, created by `open_channel`."""

    def __init__(
        self,
        target: Url,
        tls: ClientTls | None,
        make_http: Callable[[], HttpClientConnection],
        flusher: Flusher,
        nursery: trio.Nursery,
        connect_seconds: float = limits.CONNECT_TIMEOUT_SECONDS,
    ) -> None:
        super().__init__(self._wait_for_free_stream)
        self.target = target
        self._tls = tls
        self._make_http = make_http
        self._flusher = flusher
        self._nursery = nursery
        self._connect_seconds = connect_seconds
        self._connection: UpstreamConnection | None = None
        self._connecting = trio.Lock()

    @property
    def has_capacity(self) -> bool:
        """Whether a call can start immediately."""
        return self._connection is not None and self._connection.can_open_stream

    @property
    def is_full(self) -> bool:
        """Whether the open connection has reached the server's limit on concurrent streams."""
        return self._connection is not None and self._connection.is_open and not self.has_capacity

    async def wait_for_capacity(self) -> None:
        """Wait until a full connection has a free stream. Another waiting task may take it first."""
        if self._connection is not None and self.is_full:
            capacity = trio.Event()
            self._connection.when_capacity(capacity.set)
            await capacity.wait()

    async def stream(self, path: str, metadata: Metadata = (), timeout: float | None = None) -> ClientStream:
        """Open a streaming call, which the server ends after `timeout` seconds. Raises CallError."""
        call = ClientStream(await self._wait_for_free_stream())
        call.start(Fields(*request_pairs(self.target, path, metadata, timeout)))
        return call

    async def connection(self) -> UpstreamConnection:
        """Return the connection, opening it if necessary. Raises CallError (UNAVAILABLE)."""
        current = self._connection
        if current is not None and current.is_open:
            return current
        async with self._connecting:
            if self._connection is None or not self._connection.is_open:
                try:
                    self._connection = await connect(
                        self.target,
                        self._tls,
                        self._make_http,
                        self._flusher,
                        self._nursery.start_soon,
                        self._connect_seconds,
                    )
                except PeerError as error:
                    raise lost(f"connection error: {error}", may_have_left=False) from error
            return self._connection

    def close(self) -> None:
        """Close the connection and fail its calls."""
        if self._connection is not None:
            self._connection.close()
            self._flusher.flush()
            self._connection.abort()

    async def _wait_for_free_stream(self) -> UpstreamConnection:
        """Return a connection that has a free stream."""
        while True:
            connection = await self.connection()
            if connection.can_open_stream:
                return connection
            await self.wait_for_capacity()


@asynccontextmanager
async def open_channel(
    url: str,
    tls: ClientTlsOptions | None = None,
    *,
    make_http: Callable[[], HttpClientConnection] = ClientConnection,
    flusher: Flusher | None = None,
    connect_seconds: float = limits.CONNECT_TIMEOUT_SECONDS,
) -> AsyncIterator[Channel]:
    """Open a Channel to an http, https, unix or unixs URL. It connects on the first call.

    Raises StartError for an invalid URL or unusable certificate files.
    """
    target = parse_address(url)
    client_tls = ClientTls(tls or ClientTlsOptions()) if target.is_tls else None
    flusher = flusher or Flusher()
    async with trio.open_nursery() as nursery:
        flusher.start(nursery)
        channel = Channel(target, client_tls, make_http, flusher, nursery, connect_seconds)
        try:
            yield channel
        finally:
            channel.close()
            nursery.cancel_scope.cancel()
