"""Does: asks the machine's resolver where names lead to."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable

import trio

#: Host and port -> the TCP addresses they stand for.
Resolve = Callable[[str, int], Awaitable[set[tuple[str, int]]]]


async def resolve_host(host: str, port: int) -> set[tuple[str, int]]:
    """By the machine's resolver; nothing for a name that is not known."""
    try:
        found = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        return set()
    return {(str(address[0]), int(address[1])) for *_, address in found}
