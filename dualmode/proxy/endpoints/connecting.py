"""Does: opens connections to endpoints. Nothing else in the proxy does, so that `EndpointRule` holds for all of them.

- `EndpointDoor`, for gRPC: connected, its certificate verified, asked who it is, and judged.
- `HttpTransports`, for plain HTTP: only to an endpoint whose gRPC connection has passed and still stands.
- `open_bytes`, for TCP mode: nobody reads what passes, so the address, which was named, is all there is to check.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from types import TracebackType
from typing import Any, Final, Protocol

import httpx
import trio

from dualmode.client.connecting import connect
from dualmode.client.connection import UpstreamConnection
from dualmode.config.settings import UpstreamTls
from dualmode.edge.connection_pool import ReloadingPool
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.http.interface import HttpClientConnection
from dualmode.proxy.endpoints.allowed_addresses import DRAINING, EndpointInfo, EndpointRule
from dualmode.proxy.endpoints.extra_connections import limit_cancellations
from dualmode.proxy.endpoints.probing import is_draining, probe_endpoint
from dualmode.proxy.endpoints.tls import EndpointTls
from dualmode.runtime import log
from dualmode.urls import Url

#: In the time of one timeout.
_CHECKS_PER_TIMEOUT: Final = 4


#: Idle HTTP/1.1 connections kept per endpoint for plain requests.
PROXY_IDLE_HTTP_CONNECTIONS: Final = 16

_log = log.get("proxy")
#: Where the operator sets no bound, Linux gives up an address where nobody answers after 127 s. Who takes the
#: connection and says nothing gets no more: others are to be tried, and calls wait.
_LONGEST_DIAL_SECONDS: Final = 130.0


class Stall:
    """Decides, from looks at one connection, for how long it has been at a standstill."""

    def __init__(self) -> None:
        self._since_seconds = 0.0
        self._heard_at = self._waiting_bytes = 0.0

    def lasts_seconds(self, now: float, waiting_bytes: int, heard_at: float) -> float:
        """`heard_at` is when the member has last said anything: who makes room for more says so in HTTP/2."""
        if not waiting_bytes or waiting_bytes < self._waiting_bytes or heard_at > self._heard_at:
            self._since_seconds = now
        self._waiting_bytes, self._heard_at = waiting_bytes, heard_at
        return now - self._since_seconds


async def end_stalls(connection: UpstreamConnection, timeout_seconds: float) -> None:
    """The task of one connection, until that is over."""
    stall = Stall()
    while not connection.ended.is_set():
        with trio.move_on_after(timeout_seconds / _CHECKS_PER_TIMEOUT):
            await connection.ended.wait()
        lasts_seconds = stall.lasts_seconds(trio.current_time(), connection.waiting_bytes, connection.heard_at)
        if lasts_seconds >= timeout_seconds:
            connection.cut(f"it has accepted no data for {timeout_seconds:g} s")


@dataclass(frozen=True, slots=True)
class Opened:
    """A connection that may be used, and what the endpoint has said of itself."""

    connection: UpstreamConnection
    info: EndpointInfo


class EndpointConnector:
    """Of one proxy. `mark` is what it knows itself by."""

    def __init__(
        self,
        rule: EndpointRule,
        tls: UpstreamTls,
        make_http: Callable[[], HttpClientConnection],
        flusher: Flusher,
        dial_timeout_seconds: float,
        write_timeout_seconds: float,
        mark: bytes,
    ) -> None:
        self.rule = rule
        self.tls = EndpointTls(tls)
        self._make_http = make_http
        self._flusher = flusher
        self._dial_timeout_seconds = min(dial_timeout_seconds, _LONGEST_DIAL_SECONDS)
        self._write_timeout_seconds = write_timeout_seconds
        self.mark = mark
        self._refused: dict[Url, str] = {}
        #: Told when it is known which cluster is served.
        self.on_cluster: Callable[[], None] = lambda: None

    async def open(self, target: Url, start_task: Callable[..., Any]) -> Opened:
        """Raises PeerError when nobody is there, or when the rule refuses who is."""
        timeout_seconds = self._dial_timeout_seconds
        connection = await connect(target, self.tls, self._make_http, self._flusher, start_task, timeout_seconds)
        try:
            info = await self.ask(connection)
        except BaseException:
            connection.cut()
            raise
        if not connection.is_open:
            raise PeerError(f"{target}: {connection.reason}")
        start_task(limit_cancellations, connection)
        if self._write_timeout_seconds:
            start_task(end_stalls, connection, self._write_timeout_seconds)
        return Opened(connection, info)

    async def ask(self, connection: UpstreamConnection) -> EndpointInfo:
        """Who is there now. Raises PeerError when the rule refuses them."""
        info = await probe_endpoint(connection, self.mark)
        target = connection.target
        refusal = self.rule.refuses(target, info)
        if refusal:
            if self._refused.get(target) != refusal:
                self._refused[target] = refusal
                _log.error("refusing to use an endpoint", endpoint=str(target), reason=refusal)
            raise PeerError(f"{target}: {refusal}")
        self._refused.pop(target, None)
        if self.rule.accept(info):
            self.on_cluster()
        if not info.problem and await is_draining(connection):
            return replace(info, problem=DRAINING)
        return info

    def adopt_new_cluster(self) -> bool:
        """Switch to a cluster that has replaced the current one if the rule allows it; return whether it did."""
        previous = self.rule.cluster_id
        if not self.rule.adopt_new_cluster():
            return False
        _log.warning(
            "the configured endpoints now belong to another cluster; serving that cluster",
            previous_cluster_id=f"{previous:x}",
            cluster_id=f"{self.rule.cluster_id:x}",
        )
        self.on_cluster()
        return True


class OpenTcp(Protocol):
    """As `trio.open_tcp_stream`."""

    async def __call__(self, host: str, port: int, /) -> trio.SocketStream: ...


async def open_bytes(target: Url, open_tcp: OpenTcp = trio.open_tcp_stream) -> trio.SocketStream:
    """Raises OSError. The name is looked up every time: what it stands for may change."""
    if target.is_unix:
        return await trio.open_unix_socket(target.path)
    return await open_tcp(target.host, target.port)


class HttpTransports:
    """One httpx transport per endpoint; a context manager.

    Transports rather than clients: a client would add headers, cookies and redirects of its own, and the proxy's part
    is to add nothing. TLS contexts are its own: httpx sets the protocols offered (ALPN) on those that it is given.
    """

    def __init__(self, tls: EndpointTls, dial_timeout_seconds: float, write_timeout_seconds: float) -> None:
        self._tls = tls
        #: None: no bound.
        self.write_timeout_seconds = write_timeout_seconds or None
        #: httpx's words for how to connect, and how long it may take until a piece of a body has left.
        timeouts = {"connect": dial_timeout_seconds, "write": self.write_timeout_seconds}
        self.extensions: dict[str, Any] = {"timeout": timeouts}
        if tls.settings.server_name:
            self.extensions["sni_hostname"] = tls.settings.server_name
        #: For plain endpoints: it trusts nobody.
        self._no_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._connections: dict[Url, ReloadingPool[httpx.AsyncHTTPTransport]] = {}

    def to(self, target: Url) -> AbstractAsyncContextManager[httpx.AsyncHTTPTransport]:
        """The transport to an endpoint, for one request and its answer. Raises PeerError."""
        context = self._tls.context(trio.current_time()) if target.is_tls else self._no_context
        kept = self._connections.get(target)
        if kept is None:
            kept = self._connections[target] = ReloadingPool(partial(_transport, target))
        return kept.for_call(context)

    async def __aenter__(self) -> HttpTransports:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for kept in self._connections.values():
            await kept.close()


def _transport(target: Url, context: ssl.SSLContext) -> httpx.AsyncHTTPTransport:
    return httpx.AsyncHTTPTransport(
        verify=context,
        limits=httpx.Limits(max_connections=None, max_keepalive_connections=PROXY_IDLE_HTTP_CONNECTIONS),
        uds=target.path or None,
    )
