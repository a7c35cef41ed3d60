"""An HTTP/1.1 connection to an endpoint, which is probed like a gRPC connection.

Behind a load balancer, the endpoint's gRPC connection says nothing about where this one leads.

The probe uses the client's token. A request goes out unchecked if the member refuses that token, or if a balancer
closes the connection after each response. GET requests other than WebSockets, such as /health, are never checked.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final

import httpx
import trio

from dualmode.client.allowed_addresses import OTHER_CLUSTER_DIALS, EndpointInfo, EndpointRule
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.probing import OtherClusterError, info_from_json
from dualmode.proxy.limits import DIALS, PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from dualmode.urls import Url

_STATUS: Final = b"/v3/maintenance/status"
#: The headers of a client's request that its probe repeats. With authentication, Status may need a token.
_PROBE_HEADERS: Final = (b"host", b"authorization", b"grpc-metadata-token")
#: The events with which httpcore announces that it is opening a socket.
_CONNECTING: Final = ("connection.connect_tcp.started", "connection.connect_unix_socket.started")


class _UnprobedError(Exception):
    """The probed socket has closed, and the request was about to go to a new one."""


class EndpointTransport:
    """A transport with at most one socket, which it reopens as needed. Without `rule`, it is not probed."""

    def __init__(
        self, transport: httpx.AsyncHTTPTransport, target: Url, rule: EndpointRule | None, dials: trio.CapacityLimiter
    ) -> None:
        """`dials` paces the TCP and TLS handshakes with one endpoint."""
        self._dials = dials
        self._is_dialling = False
        self._transport = transport
        self._target = target
        self._rule = rule
        #: The cluster that the proxy served when the socket was last used.
        self._cluster_id = 0
        self._probed_at = -math.inf
        self._needs_probe = False
        #: The headers of the last probe if the member refused it. A request with another token can still be checked.
        self._refused_headers: list[tuple[bytes, bytes]] | None = None

    async def send(self, request: httpx.Request) -> httpx.Response:
        """Send `request` and return the response, whose body is unread.

        Raises httpx's errors, or PeerError if the request was not sent because the probe failed.
        """
        rule = self._rule
        if rule is None:
            return await self._transport.handle_async_request(request)
        if rule.cluster_id != self._cluster_id:
            self._cluster_id, self._probed_at = rule.cluster_id, -math.inf
            await self.aclose()
        request.extensions = {**request.extensions, "trace": self._on_event}
        self._needs_probe = request.method != "GET" or "upgrade" in request.headers  # a WebSocket can write
        if not self._needs_probe or self._is_probed_for(request):
            try:
                return await self._transport.handle_async_request(request)
            except _UnprobedError:
                pass
        self._needs_probe = False  # an intermediary may close the socket after every request
        await self._find_member(rule, request)
        return await self._transport.handle_async_request(request)

    def _is_probed_for(self, request: httpx.Request) -> bool:
        is_recent = trio.current_time() - self._probed_at < PROXY_HEALTH_SECONDS
        return is_recent and (self._refused_headers is None or self._refused_headers == _probe_headers(request))

    async def _on_event(self, name: str, details: dict[str, Any]) -> None:
        if name in _CONNECTING:
            self._probed_at = -math.inf
            if self._needs_probe:
                raise _UnprobedError

    async def _on_probe_event(self, timeout: trio.CancelScope, name: str, details: dict[str, Any]) -> None:
        """Hold a place only during the handshakes, because a member may keep a probe waiting for its token."""
        await self._on_event(name, details)
        if name in _CONNECTING and not self._is_dialling:
            timeout.deadline = math.inf  # The dials ahead of this one have their own.
            await self._dials.acquire_on_behalf_of(self)
            timeout.deadline = trio.current_time() + SILENCE_SECONDS
            self._is_dialling = True
        elif not name.startswith("connection."):
            self._end_dial()

    def _end_dial(self) -> None:
        if self._is_dialling:
            self._is_dialling = False
            self._dials.release_on_behalf_of(self)

    async def _find_member(self, rule: EndpointRule, request: httpx.Request) -> None:
        """Reconnect a few times until the socket leads to a healthy member, or at least to the right cluster."""
        permitted_dials = 0
        for _ in range(OTHER_CLUSTER_DIALS):
            info = await self._probe(request)
            refusal = rule.refuses(self._target, info) if info.cluster_id else ""
            permitted_dials += not refusal
            if not refusal and (not info.problem or permitted_dials == DIALS):
                self._probed_at = trio.current_time()
                self._refused_headers = None if info.cluster_id else _probe_headers(request)
                return
            await self.aclose()
        raise (PeerError if permitted_dials else OtherClusterError)(refusal or info.problem)

    async def _probe(self, request: httpx.Request) -> EndpointInfo:
        headers = _probe_headers(request)
        extensions = {**request.extensions, "target": _STATUS}
        probe = httpx.Request("POST", request.url, headers=headers, content=b"{}")
        try:
            with trio.fail_after(SILENCE_SECONDS) as timeout:
                probe.extensions = {**extensions, "trace": partial(self._on_probe_event, timeout)}
                response = await self._transport.handle_async_request(probe)
                return info_from_json(await response.aread())
        except trio.TooSlowError:
            raise PeerError(f"no response within {SILENCE_SECONDS:g} s") from None
        except httpx.HTTPError as error:
            raise PeerError(str(error) or type(error).__name__) from error
        finally:
            self._end_dial()

    async def aclose(self) -> None:
        """Close the socket. The next request opens another."""
        await self._transport.aclose()


def _probe_headers(request: httpx.Request) -> list[tuple[bytes, bytes]]:
    return [(name, value) for name, value in request.headers.raw if name.lower() in _PROBE_HEADERS]
