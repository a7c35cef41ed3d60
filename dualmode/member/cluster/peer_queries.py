"""Send one request to several members, at whichever of their URLs responds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from dualmode.errors import PeerError, RpcError
from dualmode.peer.member import Member

#: How often, and how long apart, a peer is asked until it has applied what this member had applied.
CATCH_UP_ATTEMPTS: Final = 10
CATCH_UP_POLL_SECONDS: Final = 0.2

Result = TypeVar("Result")


async def query_peers(
    peers: list[Member], request: Callable[[Member], Awaitable[Result]]
) -> tuple[dict[int, Result], dict[int, str]]:
    """Run `request` for all `peers` concurrently. Return the results and the errors, by member ID."""
    results: dict[int, Result] = {}
    failures: dict[int, str] = {}

    async def query(member: Member) -> None:
        try:
            results[member.id] = await request(member)
        except (PeerError, RpcError) as error:
            failures[member.id] = str(error)

    async with trio.open_nursery() as nursery:
        for member in peers:
            nursery.start_soon(query, member)
    return results, failures


async def from_any(urls: tuple[str, ...], request: Callable[[str], Awaitable[Result]]) -> Result:
    """Return the result from the first URL that provides one. Raises PeerError with all errors otherwise."""
    failures = []
    for url in urls:
        try:
            return await request(url)
        except (PeerError, RpcError) as error:
            failures.append(str(error))
    raise PeerError("; ".join(failures) or "it has not published its URLs")
