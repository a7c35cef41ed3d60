"""Resolve host names with the system resolver."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable

import trio

#: Returns the TCP addresses of a host and port.
Resolve = Callable[[str, int], Awaitable[set[tuple[str, int]]]]


async def resolve_host(host: str, port: int) -> set[tuple[str, int]]:
    """Return the TCP addresses of `host` and `port`; none if the name cannot be resolved."""
    try:
        found = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        return set()
    return {(str(address[0]), int(address[1])) for *_, address in found}
