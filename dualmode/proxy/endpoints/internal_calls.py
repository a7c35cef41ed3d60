"""Calls that the proxy itself makes to the current endpoint."""

from __future__ import annotations

from functools import partial

import trio

from dualmode.client.calls import ConnectionCalls
from dualmode.client.connection import UpstreamConnection
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.endpoints.failover import Upstreams


class EndpointCalls(ConnectionCalls):
    """Calls to the proxy's current endpoint, without a token."""

    def __init__(self, upstreams: Upstreams) -> None:
        super().__init__(partial(ready_connection, upstreams))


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
            other = upstreams.for_client(connection, client, is_bulk=False)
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
