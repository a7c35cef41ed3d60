"""An HTTP library's connection pool that is replaced when the TLS certificates change.

Connections made with the old certificates finish their calls and are closed after the last one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, Protocol, TypeVar

import trio

from dualmode.runtime.lazy_imports import import_in_thread

#: The timeout for closing a pool gracefully. Peers notice the closed sockets in any case.
PEER_CLOSE_SECONDS: Final = 0.5


class Closable(Protocol):
    """An httpx client or transport."""

    async def aclose(self) -> None:
        """Close all connections, and the calls on them."""


Http = TypeVar("Http", bound=Closable)


class _Pool(Generic[Http]):
    """The connections that were made with one TLS context."""

    def __init__(self, http: Http, context: Any) -> None:
        self.http = http
        self.context = context
        #: The number of calls in flight.
        self.calls = 0

    async def close(self) -> None:
        """Close the connections, even if the caller has been cancelled."""
        with trio.move_on_after(PEER_CLOSE_SECONDS, shield=True):
            await self.http.aclose()


class ReloadingPool(Generic[Http]):
    """A pool that follows changes of the TLS context.

    `make` returns a client or transport for a context, or for False if TLS is not used.
    """

    def __init__(self, make: Callable[[Any], Http]) -> None:
        self._make = make
        self._pool: _Pool[Http] | None = None

    @property
    def context(self) -> Any:
        """The TLS context of the current pool, or False before the first call."""
        return False if self._pool is None else self._pool.context

    @asynccontextmanager
    async def for_call(self, context: Any) -> AsyncIterator[Http]:
        """Provide the client or transport for one call, first replacing the pool if `context` has changed."""
        if self._pool is None:
            await import_in_thread("httpx")
        before = pool = self._pool
        if pool is None or pool.context is not context:
            pool = self._pool = _Pool(self._make(context), context)
        pool.calls += 1
        try:
            if before is not None and before is not pool and not before.calls:
                await before.close()
            yield pool.http
        finally:
            pool.calls -= 1
            if pool is not self._pool and not pool.calls:
                await pool.close()

    async def close(self) -> None:
        """Close the current pool, including its calls in flight."""
        pool, self._pool = self._pool, None
        if pool is not None:
            await pool.close()
