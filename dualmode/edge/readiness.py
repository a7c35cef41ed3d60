"""Readiness checks that fail while a server drains, so that load balancers stop sending it new clients.

`/livez` and `/health?serializable=true` still pass. A `Health/Watch` stream reports the drain only on a member. Through
a proxy it ends when the listeners close, as watches and keep-alive streams do.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import parse_qs

from dualmode.edge.mux import FixedRoute, is_grpc, plain, text_route
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import BodylessRoute, Link, Mux, PeerIdentity, Route, RouteAround, Sink

_GRPC_CHECK: Final = b"/grpc.health.v1.Health/Check"
_GRPC_HEAD: Final = Fields((b":status", b"200"), (b"content-type", b"application/grpc"))
_GRPC_OK: Final = Fields((b"grpc-status", b"0"))
#: A framed HealthCheckResponse with the status NOT_SERVING.
_GRPC_NOT_SERVING: Final = b"\x00\x00\x00\x00\x02\x08\x02"
_UNHEALTHY: Final = FixedRoute(
    503, b'{"health":"false","reason":"shutting down"}', (b"content-type", b"text/plain; charset=utf-8")
)
_NOT_READY: Final = text_route(503, "[-]shutdown failed: shutting down\n")


class Readiness:
    """A switch that overrides the readiness checks of the muxes that it wraps. Liveness checks are not affected."""

    def __init__(self) -> None:
        self.is_draining = False

    def wrap(self, mux: Mux) -> Mux:
        """Return `mux` with readiness checks that fail once `is_draining` is set."""
        return _ReadinessMux(mux, self)


class _ReadinessMux:
    def __init__(self, mux: Mux, readiness: Readiness) -> None:
        self._mux = mux
        self._readiness = readiness

    def resolve(self, head: RequestHead, peer: PeerIdentity) -> Route:
        route = self._mux.resolve(head, peer)
        failure = _failure_for(head)
        return route if failure is None else _ReadinessRoute(route, failure, self._readiness)


class _ReadinessRoute(RouteAround):
    """A route that chooses its response per request, because connections cache the routes that they resolve."""

    def __init__(self, route: Route, failure: Route, readiness: Readiness) -> None:
        super().__init__(route)
        self._failure = failure
        self._readiness = readiness

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        return (self._failure if self._readiness.is_draining else self.inner).serve(link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        (self._failure if self._readiness.is_draining else self.inner).refuse_body(link, stream_id, head, start)


class _NotServingRoute(BodylessRoute):
    body_limit = 0

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, _GRPC_HEAD, _GRPC_NOT_SERVING, _GRPC_OK)


def _failure_for(head: RequestHead) -> Route | None:
    """Return the route that fails this readiness check, or None if the request is not one."""
    if head.path == _GRPC_CHECK and is_grpc(head):
        return _NotServingRoute()
    target, _, query = head.path.partition(b"?")
    path = plain(target)
    if path == b"/readyz":
        return _NOT_READY
    # /health?serializable=true is the liveness probe that kubeadm configures for etcd.
    if path in (b"/health", b"/proxy/health") and parse_qs(query.decode("latin-1")).get("serializable") != ["true"]:
        return _UNHEALTHY
    return None
