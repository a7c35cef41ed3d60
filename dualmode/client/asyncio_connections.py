"""Does: the connections of a client on asyncio, shared by all its tasks: one to each server, more where it is full."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable

from dualmode import limits
from dualmode.client.asyncio_connection import Connection
from dualmode.client.core.link import ROOM_SECONDS, Server
from dualmode.client.status import CallError, closed, foreign, lost, reason_lost
from dualmode.errors import PeerError


class Connections:
    """Of one loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: Where calls to a server begin.
        self._newest: dict[Server, Connection] = {}
        #: Those too that take no new calls, and go on with old ones.
        self._open: weakref.WeakSet[Connection] = weakref.WeakSet()
        #: Attempts under way.
        self._connecting: dict[Server, asyncio.Task[Connection | CallError]] = {}
        #: Why no connection is opened any more.
        self._refusal: Callable[[], CallError] | None = None

    async def to(self, server: Server, timeout: float) -> Connection:
        """One on which a call may begin now. Raises CallError."""
        known = self._newest.get(server)
        if known is not None and known.session.can_call:
            return known
        deadline = self._loop.time() + timeout * server.connecting_part
        while (found := self._with_room(server)) is None:
            left = deadline - self._loop.time()
            full = self._newest.get(server)
            if full is not None and full.session.is_full:
                await full.wait_for_room(min(ROOM_SECONDS, left))
                if self._with_room(server) is not None:
                    continue
            await self._connect_with_others(server, left)
        return found

    def _with_room(self, server: Server) -> Connection | None:
        """Where there are several, the one that has room is asked first from then on."""
        for one in list(self._open):
            if one.server is server and one.session.can_call:
                self._newest[server] = one
                return one
        return None

    async def _connect_with_others(self, server: Server, timeout: float) -> None:
        """All who want a connection to a server wait for the same one. Raises CallError."""
        if self._refusal is not None:
            raise self._refusal()
        attempt = self._connecting.get(server)
        if attempt is None:
            attempt = self._connecting[server] = self._loop.create_task(self._connect(server))
            attempt.add_done_callback(lambda _: self._connecting.pop(server, None))
        await asyncio.wait({attempt}, timeout=timeout)
        if not attempt.done():
            raise lost(f"connection error: {server.url}: no answer in time", may_have_left=False)
        if attempt.cancelled():
            raise closed()
        found = attempt.result()
        if isinstance(found, CallError):
            raise lost(found.message, may_have_left=False)  # an error of its own for each who waits

    async def _connect(self, server: Server) -> Connection | CallError:
        url, loop = server.url, self._loop
        try:
            context = server.tls.context(loop.time()) if server.tls is not None else None
            name = (server.tls.settings.server_name or url.host or "localhost") if server.tls is not None else None
            async with asyncio.timeout(limits.CONNECT_TIMEOUT_SECONDS):
                if url.is_unix:
                    _, made = await loop.create_unix_connection(
                        lambda: Connection(server, loop), url.path, ssl=context, server_hostname=name
                    )
                else:
                    _, made = await loop.create_connection(
                        lambda: Connection(server, loop), url.host, url.port, ssl=context, server_hostname=name
                    )
        except (OSError, PeerError) as error:  # TimeoutError is an OSError
            return lost(f"connection error: {url}: {reason_lost(error)}", may_have_left=False)
        self._open.add(made)
        self._newest[server] = made
        return made

    def refuse(self) -> None:
        """The client is closed: calls on connections that are open may still end."""
        self._refusal = self._refusal or closed

    def close(self) -> None:
        """Ends them all, and attempts too."""
        self.refuse()
        for attempt in list(self._connecting.values()):
            attempt.cancel()
        for connection in list(self._open):
            connection.close()
        self._newest.clear()

    def leave_to_parent(self) -> None:
        """In a forked child."""
        self._refusal = foreign
        for connection in list(self._open):
            connection.leave_to_parent()
