"""The pools of HTTP/1.1 connections to endpoints, for requests that are not gRPC.

Callers use only endpoints whose gRPC connection has passed `EndpointRule` and is still open.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from types import TracebackType
from typing import Any, Final

import trio

from dualmode.client.allowed_addresses import EndpointRule
from dualmode.edge.connection_pool import PEER_CLOSE_SECONDS, ReloadingPool
from dualmode.proxy.endpoints.connecting import new_http_connection
from dualmode.proxy.endpoints.http_connection import EndpointTransport
from dualmode.proxy.endpoints.tls import EndpointTls
from dualmode.proxy.limits import PROXY_HEALTH_SECONDS
from dualmode.urls import Url

#: The idle HTTP/1.1 connections kept for a few seconds to each endpoint: as many as one client can keep busy.
PROXY_IDLE_HTTP_CONNECTIONS: Final = 128
#: The HTTP/1.1 connections to one endpoint that are opened at a time. A burst of TLS handshakes would make
#: each of them exceed the dial timeout.
_CONCURRENT_HTTP_DIALS: Final = 8
#: Over HTTP/1.1, a member makes a request wait for memory by not reading it. An endpoint that responds to health checks
#: therefore gets this multiple of the write timeout. A bound remains, because it may be a load balancer.
_FLOW_CONTROL_FACTOR: Final = 12


class HttpTransports:
    """An async context manager that holds the HTTP/1.1 connections to all endpoints.

    An httpx client would add its own headers, cookies and redirects, so bare transports are used. They need their own
    TLS contexts, because httpx changes the ALPN protocols of the context it is given.
    """

    def __init__(
        self,
        tls: EndpointTls,
        dial_timeout_seconds: float,
        write_timeout_seconds: float,
        rule: EndpointRule | None = None,
    ) -> None:
        """Without `rule`, connections are not probed."""
        self._tls = tls
        self._rule = rule
        #: How long a write may wait for an endpoint that is silent, and for any endpoint. None means no timeout.
        self.silent_write_seconds = write_timeout_seconds or None
        self.write_timeout_seconds = write_timeout_seconds * _FLOW_CONTROL_FACTOR or None
        #: httpx's request extensions: the timeouts for connecting and for writing one chunk of a body.
        timeouts = {"connect": dial_timeout_seconds, "write": self.write_timeout_seconds}
        self.extensions: dict[str, Any] = {"timeout": timeouts}
        if tls.settings.server_name:
            self.extensions["sni_hostname"] = tls.settings.server_name
        #: A placeholder for plaintext endpoints. It trusts no certificate.
        self._no_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._connections: dict[Url, ReloadingPool[_IdleConnections]] = {}

    @asynccontextmanager
    async def to(self, target: Url) -> AsyncIterator[EndpointTransport]:
        """Lend a connection to `target` for one request. Raises PeerError."""
        context = self._tls.context(trio.current_time()) if target.is_tls else self._no_context
        kept = self._connections.get(target)
        if kept is None:
            kept = self._connections[target] = ReloadingPool(partial(_IdleConnections, target, self._rule))
        async with kept.for_call(context) as idle:
            connection, is_reusable = idle.take(), False
            try:
                yield connection
                is_reusable = True
            finally:
                if not (is_reusable and idle.keep(connection)):
                    with trio.move_on_after(PEER_CLOSE_SECONDS, shield=True):
                        await connection.aclose()

    async def run(self) -> None:
        """Close the connections that stay idle, until cancelled."""
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            for kept in list(self._connections.values()):
                if kept.context:
                    async with kept.for_call(kept.context) as idle:
                        await idle.close_unused()

    async def __aenter__(self) -> HttpTransports:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for kept in self._connections.values():
            await kept.close()


class _IdleConnections:
    """The idle connections to one endpoint, each in its own transport.

    httpcore's pool counts busy connections toward its limit on idle ones, and visits all of them for every request.
    """

    def __init__(self, target: Url, rule: EndpointRule | None, context: ssl.SSLContext) -> None:
        self._target = target
        self._rule = rule
        self._context = context
        self._dials = trio.CapacityLimiter(_CONCURRENT_HTTP_DIALS)
        #: The connections with the time of their last use, least recent first.
        self._idle: list[tuple[EndpointTransport, float]] = []

    def take(self) -> EndpointTransport:
        """Remove and return the most recently used connection, or return a new one."""
        if self._idle:
            return self._idle.pop()[0]
        return new_http_connection(self._target, self._context, self._rule, self._dials)

    def keep(self, connection: EndpointTransport) -> bool:
        """Keep `connection` for another request unless enough are idle, and return whether it was kept."""
        if len(self._idle) >= PROXY_IDLE_HTTP_CONNECTIONS:
            return False
        self._idle.append((connection, trio.current_time()))
        return True

    async def close_unused(self) -> None:
        """Close the connections that have been idle for the interval of the health checks."""
        while self._idle and trio.current_time() - self._idle[0][1] >= PROXY_HEALTH_SECONDS:
            await self._idle.pop(0)[0].aclose()

    async def aclose(self) -> None:
        """Close the idle connections."""
        while self._idle:
            await self._idle.pop()[0].aclose()
