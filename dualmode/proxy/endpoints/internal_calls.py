"""Calls that the proxy itself makes to the current endpoint."""

from __future__ import annotations

import math

import trio

from dualmode.client.calls import ClientStream, UnaryCall
from dualmode.client.connection import UpstreamConnection
from dualmode.client.request_heads import Metadata
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.http.interface import Fields
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.probing import request_head


class EndpointCalls:
    """An implementation of `client.etcd.Calls` that uses the proxy's current endpoint and adds no token."""

    def __init__(self, upstreams: Upstreams) -> None:
        self._upstreams = upstreams

    async def unary(self, path: str, message: bytes, metadata: Metadata = (), timeout: float | None = None) -> bytes:
        call: UnaryCall | None = None
        with trio.move_on_after(math.inf if timeout is None else timeout):
            connection = await ready_connection(self._upstreams)
            call = UnaryCall(connection)
            call.start(self._head(connection, path, metadata), message)
            return await call.result()
        raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", may_have_left=call is not None)

    async def stream(self, path: str, metadata: Metadata = (), timeout: float | None = None) -> ClientStream:
        """Open a stream. `timeout` covers only the wait for a connection."""
        with trio.move_on_after(math.inf if timeout is None else timeout):
            connection = await ready_connection(self._upstreams)
            call = ClientStream(connection)
            call.start(self._head(connection, path, metadata))
            return call
        raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", may_have_left=False)

    def _head(self, connection: UpstreamConnection, path: str, metadata: Metadata) -> Fields:
        head = request_head(connection.target, path.encode())
        return head.plus(*((name.encode(), value.encode()) for name, value in metadata))


async def ready_connection(upstreams: Upstreams, path: bytes = b"", client: object = None) -> UpstreamConnection:
    """Wait for a connection that can open a stream, selected by the policy if `path` is given.

    If `client` is given, connections that other clients have reserved are avoided. Raises CallError (UNAVAILABLE) if no
    endpoint is reachable.
    """
    while True:
        connection = upstreams.for_call(path) if path else upstreams.ready
        if connection is None:
            await _found(upstreams)
            continue
        if connection.can_open_stream and (client is None or connection.reserved_for is None):
            return connection
        if client is None:
            other = upstreams.with_capacity(connection)
        else:
            other = upstreams.for_client(connection, client, is_unfinished=False)
        if other is not None:
            return other
        capacity = trio.Event()
        upstreams.when_capacity(connection, capacity.set)
        await capacity.wait()


async def _found(upstreams: Upstreams) -> None:
    found = trio.Event()
    outcome: list[UpstreamConnection | None] = []

    def notify(connection: UpstreamConnection | None) -> None:
        outcome.append(connection)
        found.set()

    upstreams.when_ready(notify)
    await found.wait()
    if outcome[0] is None:
        raise CallError(Code.UNAVAILABLE, f"no endpoint is available: {upstreams.problem}", may_have_left=False)
