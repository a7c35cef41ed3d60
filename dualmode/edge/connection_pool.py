"""Does: keeps an HTTP library's connections open between calls, and makes new ones when certificates have changed.

Connections made with the certificates of before serve the calls that are under way on them, and are closed after the
last one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, Protocol, TypeVar

import trio

from dualmode.runtime.lazy_imports import import_in_thread

#: To say goodbye to peers; they notice without it.
PEER_CLOSE_SECONDS: Final = 0.5


class Closable(Protocol):
    """As httpx has clients and transports."""

    async def aclose(self) -> None:
        """Ends all connections, and the calls on them."""


Http = TypeVar("Http", bound=Closable)


class _Pool(Generic[Http]):
    """Connections whose handshakes were made with one `context`."""

    def __init__(self, http: Http, context: Any) -> None:
        self.http = http
        self.context = context
        #: Under way.
        self.calls = 0

    async def close(self) -> None:
        """Also when the caller is cancelled."""
        with trio.move_on_after(PEER_CLOSE_SECONDS, shield=True):
            await self.http.aclose()


class ReloadingPool(Generic[Http]):
    """`make` gives a client or transport for a TLS context; for False where no TLS is wanted."""

    def __init__(self, make: Callable[[Any], Http]) -> None:
        self._make = make
        self._pool: _Pool[Http] | None = None

    @property
    def context(self) -> Any:
        """What the present connections were made with; False before there are any."""
        return False if self._pool is None else self._pool.context

    @asynccontextmanager
    async def for_call(self, context: Any) -> AsyncIterator[Http]:
        """What a call is made with, and its answer read, by a handshake with `context` if there has to be one."""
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
        """Ends the calls too."""
        pool, self._pool = self._pool, None
        if pool is not None:
            await pool.close()
