"""DNS lookups that cannot exhaust a server's threads.

A lookup cannot be cancelled, and takes up to a minute while a name server is down. trio would start another thread for
each connection attempt, from the same pool that syncs the write-ahead log. Here the callers of one name share one
thread outside that pool, so an attempt also benefits from the time that earlier ones have waited.
"""

from __future__ import annotations

import copy
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import outcome
import trio

#: The maximum number of different lookups in flight. Further ones fail as they do when a name server is busy.
CONCURRENT_LOOKUPS: Final = 64


class _Lookup:
    def __init__(self) -> None:
        self.finished = trio.Event()
        self.result: outcome.Outcome[Any]


class SharedLookups(trio.abc.HostnameResolver):
    """A resolver for `trio.socket.set_custom_hostname_resolver`. `resolve` is the blocking `socket.getaddrinfo`."""

    def __init__(self, resolve: Callable[..., Any] = socket.getaddrinfo) -> None:
        self._resolve = resolve
        self._in_flight: dict[tuple[object, ...], _Lookup] = {}

    async def getaddrinfo(
        self,
        host: bytes | None,
        port: bytes | str | int | None,
        family: int = 0,
        type: int = 0,  # noqa: A002 - trio's name
        proto: int = 0,
        flags: int = 0,
    ) -> Any:
        """Return the result of `socket.getaddrinfo`. Raises OSError."""
        return list(await self._shared(self._resolve, host, port, family, type, proto, flags))

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        """Return the result of `socket.getnameinfo`. Raises OSError."""
        return await self._shared(socket.getnameinfo, sockaddr, flags)

    async def _shared(self, function: Callable[..., Any], *arguments: object) -> Any:
        key = (function, *arguments)
        lookup = self._in_flight.get(key)
        if lookup is None:
            if len(self._in_flight) >= CONCURRENT_LOOKUPS:
                raise socket.gaierror(socket.EAI_AGAIN, "too many DNS lookups are waiting; check the name server")
            deliver = partial(self._deliver, trio.lowlevel.current_trio_token(), key)
            trio.lowlevel.start_thread_soon(partial(function, *arguments), deliver, "DNS lookup")
            lookup = self._in_flight[key] = _Lookup()
        await lookup.finished.wait()
        result: Any = lookup.result
        if isinstance(result, outcome.Error):
            raise copy.copy(result.error)  # Each caller attaches its own traceback.
        return result.value

    def _deliver(self, token: trio.lowlevel.TrioToken, key: tuple[object, ...], result: outcome.Outcome[Any]) -> None:
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(self._finish, key, result)

    def _finish(self, key: tuple[object, ...], result: outcome.Outcome[Any]) -> None:
        lookup = self._in_flight.pop(key)
        lookup.result = result
        lookup.finished.set()
