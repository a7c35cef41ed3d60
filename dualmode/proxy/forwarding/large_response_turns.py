"""The limit on the large responses that the proxy holds in memory for one client connection.

A response that is rewritten must be received completely, because gRPC sends its length first. Without a limit, a client
that requests many and reads none would make the proxy hold them all.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

import trio

from dualmode.errors import Code, fixed_error
from dualmode.http.routing import PeerIdentity

#: The large responses per client connection that are received or sent at a time.
PROXY_LARGE_RESPONSES: Final = 2
#: The further ones that may wait. Each holds up to 2 MiB.
PROXY_WAITING_RESPONSES: Final = 128

_TOO_MANY: Final = fixed_error(
    Code.RESOURCE_EXHAUSTED,
    "dualmode: the request was executed, but its response was dropped because too many large responses are unread on "
    "this connection",
)


class Turn:
    """One call's claim to hold a large response for `client`."""

    def __init__(self, client: PeerIdentity, limiters: WeakValueDictionary[int, trio.CapacityLimiter]) -> None:
        self.client = client
        self._limiters = limiters
        self._held: trio.CapacityLimiter | None = None

    async def take(self) -> None:
        """Wait until the response may be held, unless it already may. Raises RESOURCE_EXHAUSTED if too many wait."""
        if self._held is not None:
            return
        limiter = self._limiters.setdefault(id(self.client), trio.CapacityLimiter(PROXY_LARGE_RESPONSES))
        if limiter.statistics().tasks_waiting >= PROXY_WAITING_RESPONSES:
            raise _TOO_MANY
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
