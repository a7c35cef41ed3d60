"""The limit on the large responses that the proxy holds in memory for one client connection.

A response that is rewritten must be received completely, because gRPC sends its length first. Without a limit, a client
that requests many and reads none would make the proxy hold them all. `call_turns.py` limits the calls that
wait here, each of which holds up to 2 MiB.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

import trio

from dualmode.http.routing import PeerIdentity

#: The large responses per client connection that are received or sent at a time.
PROXY_LARGE_RESPONSES: Final = 2


class Turn:
    """One call's claim to hold a large response for `client`."""

    def __init__(self, client: PeerIdentity, limiters: WeakValueDictionary[int, trio.CapacityLimiter]) -> None:
        self.client = client
        self._limiters = limiters
        self._held: trio.CapacityLimiter | None = None

    async def take(self) -> None:
        """Wait until the response may be held, unless it already may."""
        if self._held is not None:
            return
        limiter = self._limiters.setdefault(id(self.client), trio.CapacityLimiter(PROXY_LARGE_RESPONSES))
        await limiter.acquire()
        self._held = limiter

    def release(self) -> None:
        """Let the next response be held, if this one was."""
        held, self._held = self._held, None
        if held is not None:
            held.release()


class LargeResponseTurns:
    """The turns of all client connections."""

    def __init__(self) -> None:
        #: By the `id` of each connection's `PeerIdentity`. Only calls with a large response keep a limiter alive.
        self._limiters: WeakValueDictionary[int, trio.CapacityLimiter] = WeakValueDictionary()

    @contextmanager
    def for_call(self, client: PeerIdentity) -> Iterator[Turn]:
        """Provide a turn that the current task may take, and release it at the end of the block."""
        turn = Turn(client, self._limiters)
        try:
            yield turn
        finally:
            turn.release()
