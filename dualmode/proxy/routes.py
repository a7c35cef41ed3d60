"""Decides: which route a client's request takes in a proxy, from the parts that its settings call for.

Everything is forwarded, gRPC by its content type and the rest as plain HTTP, but what a part answers: shared watches,
kept answers, MemberList of proxies that announce themselves, the proxy's own pages. In front of all stand the guards:
read-only, who the client is, what it may ask for, CORS and hosts, in this order from the inside out.

Listeners for metrics ask nobody who they are, so they have health and metrics and nothing else.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import cast

from dualmode import limits
from dualmode.config.settings import ProxySettings, RateSettings
from dualmode.edge.mux import NOT_FOUND, MuxBuilder, is_grpc
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Mux, PeerIdentity, Route
from dualmode.proxy.cache.route import RANGE, CachedRangeRoute
from dualmode.proxy.endpoints.connecting import HttpTransports
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding.departed_clients import DepartedClients
from dualmode.proxy.forwarding.grpc_route import GrpcForwardRoute
from dualmode.proxy.forwarding.http_route import HttpForwardRoute
from dualmode.proxy.guards.loop_guard import LoopGuard
from dualmode.proxy.guards.read_only import ReadOnlyGuard
from dualmode.proxy.identity.guard import IdentityGuard
from dualmode.proxy.identity.limit_keys import LimitKeys
from dualmode.proxy.identity.logins import Logins
from dualmode.proxy.local_pages import local_pages
from dualmode.proxy.member_pages import MONITORING, add_member_pages
from dualmode.proxy.namespace.key_space import KeySpace
from dualmode.proxy.namespace.routes import NamespaceRoutes
from dualmode.proxy.namespace.service import observe_rewriters
from dualmode.proxy.registration.service import RegistrationService
from dualmode.proxy.sharing.identities import identity_in
from dualmode.proxy.sharing.keep_alive_service import KeepAliveService
from dualmode.proxy.sharing.observe_service import ObserveService
from dualmode.proxy.sharing.token_users import TokenUsers
from dualmode.proxy.sharing.watch_service import SharedWatchService
from dualmode.rpc.access_guard import AccessGuard
from dualmode.rpc.calls import Method
from dualmode.rpc.gateway.json_paths import GATEWAY_PREFIXES
from dualmode.rpc.gateway.routes import json_routes, upgraded
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.http_access import AccessRules
from dualmode.rpc.lasting_streams import LastingStreams
from dualmode.rpc.method_table import MethodTable, Shared
from dualmode.rpc.resolved_paths import resolved
from dualmode.rpc.timeouts import Deadlines
from dualmode.status.browser_page import BrowserPageRoute
from dualmode.status.rpc_metrics import Bindings
from dualmode.throttling.clients import Clients
from dualmode.throttling.guard import ClientLimits
from dualmode.throttling.paced_watches import paced


@dataclass(frozen=True, slots=True)
class Parts:
    """What runs in one proxy; None for what it was not asked for."""

    upstreams: Upstreams
    transports: HttpTransports
    #: Of calls under way.
    deadlines: Deadlines
    #: What this proxy knows itself by.
    mark: bytes
    users: TokenUsers
    watches: SharedWatchService
    keep_alives: KeepAliveService
    #: Of clients, served here: who stops the proxy ends them.
    lasting_streams: LastingStreams
    departed_clients: DepartedClients
    logins: Logins | None = None
    registration: RegistrationService | None = None
    #: Numbers of the listeners, for the metrics.
    extra_metrics: Bindings | None = None
    client_limits: ClientLimits | None = None

    def own_methods(self) -> list[Method]:
        """What the proxy itself answers."""
        found = [*self.users.methods(), *self.watches.methods(), *self.keep_alives.methods()]
        if self.registration is not None:
            found += self.registration.methods()
        found = [self.lasting_streams.held(method) for method in found]
        limits = self.client_limits
        return found if limits is None else [paced(method, limits) for method in found]


def muxes(settings: ProxySettings, parts: Parts) -> tuple[Mux, Mux]:
    """Of client listeners, and of those for metrics."""
    forward = GrpcForwardRoute(parts.upstreams, parts.deadlines)
    forward_http = HttpForwardRoute(parts.upstreams, parts.transports, parts.departed_clients)
    builder = MuxBuilder()
    cached, txn = None, cast(Route, forward)
    if settings.namespace:
        inside = _namespace(settings, parts)
        inside.add_to(builder, forward, forward_http, settings.serving.has_json_gateway)
        txn = inside.txn
    else:
        builder.grpc_fallback(forward).fallback(forward_http)
        cached = _add_reads(builder, settings, parts, forward)
        _add_methods(builder, settings, parts)
    kept = None if cached is None else cached.cache
    monitoring = MuxBuilder()
    add_member_pages(monitoring, MONITORING, forward_http)
    for path, page in local_pages(
        parts.upstreams, parts.watches, kept, parts.registration, parts.extra_metrics
    ).items():
        builder.path(path, page)
        monitoring.path(path, page)
    builder.path(b"/", _first_page(settings, forward_http))
    _add_guards(builder, settings, parts, txn)
    return builder.build(), monitoring.build()


def _first_page(settings: ProxySettings, forward_http: Route) -> Route:
    """Where the page for browsers is not wanted, a member's is not shown either."""
    if not settings.serving.has_status_page:
        return NOT_FOUND
    may_write = settings.serving.status_page_writes and not settings.is_readonly
    return BrowserPageRoute("proxy", may_write, NOT_FOUND if settings.namespace else forward_http)


def _add_reads(
    builder: MuxBuilder, settings: ProxySettings, parts: Parts, forward: GrpcForwardRoute
) -> CachedRangeRoute | None:
    if not (settings.shares_watches and settings.cache_bytes):
        return None
    cached = CachedRangeRoute(forward, parts.watches, settings.cache_bytes, settings.serving.max_request_bytes)
    builder.grpc(RANGE, cached)
    return cached


def _namespace(settings: ProxySettings, parts: Parts) -> NamespaceRoutes:
    """Only what is known to keep within it is served at all."""
    limit_bytes = _receive_limit_bytes(settings)
    space = KeySpace(settings.namespace)
    observing = map(
        parts.lasting_streams.held, ObserveService(parts.upstreams, parts.users, *observe_rewriters(space)).methods()
    )
    return NamespaceRoutes(
        space, parts.upstreams, [*parts.own_methods(), *observing], limit_bytes, parts.departed_clients
    )


def _receive_limit_bytes(settings: ProxySettings) -> int:
    """Of requests that are looked into here. Others pass in pieces, and members refuse what is too large."""
    return settings.serving.max_request_bytes + limits.GRPC_OVERHEAD_BYTES


def _add_methods(builder: MuxBuilder, settings: ProxySettings, parts: Parts) -> None:
    """Those that the proxy itself answers, over gRPC and as JSON."""
    shared = Shared(receive_limit_bytes=_receive_limit_bytes(settings))
    observing = map(parts.lasting_streams.held, ObserveService(parts.upstreams, parts.users).methods())
    table = MethodTable([*parts.own_methods(), *observing], shared)
    for path, route in grpc_routes(table).items():
        builder.grpc(path, route)
    if settings.serving.has_json_gateway:
        for path, route in json_routes(table).items():
            builder.path(path, route)


def _without_gateway(head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
    """A guard: the members' own gateway is not to be reached through here either, however the path is written."""
    return NOT_FOUND if not is_grpc(head) and resolved(head.path).startswith(GATEWAY_PREFIXES) else route


def _add_guards(builder: MuxBuilder, settings: ProxySettings, parts: Parts, txn: Route) -> None:
    if not settings.serving.has_json_gateway:
        builder.guard(_without_gateway)
    if settings.is_readonly:
        builder.guard(ReadOnlyGuard(txn, _receive_limit_bytes(settings)))
    if parts.logins is not None:
        builder.guard(IdentityGuard(parts.logins, lets_unknown_pass=settings.lets_unknown_users_pass))
    builder.guard(LoopGuard(parts.mark))
    if parts.client_limits is not None:
        builder.guard(parts.client_limits)
    # WebSockets are forwarded like the rest; the guard looks at the pages that they come from.
    rules = AccessRules(settings.serving.host_whitelist, settings.serving.cors)
    builder.guard(AccessGuard(rules, lambda route: upgraded(route) or route))


def client_limits(rates: RateSettings, users: TokenUsers, logins: Logins | None) -> ClientLimits | None:
    """None where there are none."""
    if not rates.is_on:
        return None
    clients = Clients(rates.unlimited_clients)
    names = LimitKeys(clients, lambda metadata: users.user_of(identity_in(metadata)), logins)
    return ClientLimits(rates, names, time.monotonic)
