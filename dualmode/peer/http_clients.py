"""The httpx clients for requests to peers, over TCP or Unix sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from dualmode.edge.connection_pool import ReloadingPool
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.http.httpx_clients import IDLE_CONNECTIONS, new_client
from dualmode.peer.dial import Dialer
from dualmode.runtime.lazy_imports import lazily
from dualmode.urls import parse_url

if TYPE_CHECKING:
    import httpx
else:
    httpx = lazily("httpx")

_UNIX_ORIGINS = {"unix": "http://localhost", "unixs": "https://localhost"}


def request_url(peer_url: str, path: str) -> str:
    """Return the URL under which the client of `peer_url` requests `path`."""
    return _UNIX_ORIGINS.get(peer_url.partition("://")[0], peer_url) + path


class PeerHttpClients:
    """One client for all TCP peers and one for each Unix socket. They are replaced when the certificates change."""

    def __init__(
        self,
        tls: ClientTls | None,
        dialer: Dialer,
        *,
        read_seconds: float | None = None,
        write_seconds: float | None = None,
        idle_connections: int = IDLE_CONNECTIONS,
    ) -> None:
        """Without `read_seconds` and `write_seconds`, the caller must limit the duration of each request."""
        self._tls = tls or ClientTls(ClientTlsOptions(protocols=("http/1.1",)))
        self._dialer = dialer
        self._read_seconds = read_seconds
        self._write_seconds = write_seconds
        self._idle_connections = idle_connections
        #: By the path of the Unix socket, or None for TCP.
        self._pools: dict[str | None, ReloadingPool[httpx.AsyncClient]] = {}

    @asynccontextmanager
    async def to(self, peer_url: str) -> AsyncIterator[httpx.AsyncClient]:
        """Provide the client for one request to the peer at `peer_url`. Raises `OSError` if the dialer forbids it."""
        await self._check(peer_url)
        scheme, _, address = peer_url.partition("://")
        unix_path = address if scheme in _UNIX_ORIGINS else None
        pool = self._pools.get(unix_path)
        if pool is None:
            pool = self._pools[unix_path] = ReloadingPool(partial(self._new_client, unix_path))
        # A plaintext request can use any pool, which avoids the slow loading of the system's CAs.
        context = pool.context
        if scheme in ("https", "unixs"):
            context = self._tls.context(trio.current_time())
        async with pool.for_call(context) as client:
            yield client

    async def _check(self, peer_url: str) -> None:
        try:
            target = parse_url(peer_url)  # An etcd member accepts peer URLs that cannot be dialled.
            if self._dialer.check_target is not None:
                with trio.fail_after(self._dialer.timeout_seconds):
                    await self._dialer.check_target(target)
        except trio.TooSlowError:
            raise TimeoutError("resolving its name timed out") from None
        except ValueError as error:
            raise OSError(str(error)) from None

    async def close(self) -> None:
        """Close all connections, even if the caller is cancelled."""
        for pool in list(self._pools.values()):
            await pool.close()

    def _new_client(self, unix_path: str | None, context: Any) -> httpx.AsyncClient:
        return new_client(
            context,
            timeout=httpx.Timeout(self._read_seconds, write=self._write_seconds, connect=self._dialer.timeout_seconds),
            idle_connections=self._idle_connections,
            local_address=self._dialer.local_address,
            unix_path=unix_path,
        )
