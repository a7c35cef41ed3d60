"""The routes of a namespaced proxy: its own gRPC and JSON handlers, and the members' endpoints that expose no keys."""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.edge.mux import MuxBuilder
from dualmode.http.routing import Route
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding.departed_clients import DepartedClients
from dualmode.proxy.forwarding.grpc_messages import MessageForward
from dualmode.proxy.forwarding.operation_limit import most_operations
from dualmode.proxy.member_pages import WITHOUT_KEYS as PAGES_WITHOUT_KEYS
from dualmode.proxy.member_pages import add_member_pages
from dualmode.proxy.namespace.key_space import KeySpace
from dualmode.proxy.namespace.rewriting import WITHOUT_KEYS
from dualmode.proxy.namespace.service import NamespaceService
from dualmode.rpc.calls import Method
from dualmode.rpc.gateway.json_paths import ALIASES, PREFIX
from dualmode.rpc.gateway.routes import JsonNotFoundRoute, json_routes
from dualmode.rpc.grpc.routes import UnknownMethodRoute, grpc_routes
from dualmode.rpc.method_table import MethodTable, Shared


class NamespaceRoutes:
    """The routes of one namespace."""

    def __init__(
        self,
        space: KeySpace,
        upstreams: Upstreams,
        own: Sequence[Method],
        receive_limit_bytes: int,
        departed_clients: DepartedClients,
    ) -> None:
        """`own` are methods that the proxy implements itself; they replace the forwarding handlers."""
        service = NamespaceService(space, MessageForward(upstreams), departed_clients, receive_limit_bytes)
        methods = {method.path: method for method in service.methods()}
        methods |= {method.path: method for method in own}
        self._own = {method.path for method in own}
        shared = Shared(receive_limit_bytes=receive_limit_bytes, total_operations=most_operations(receive_limit_bytes))
        self._table = MethodTable(methods.values(), shared)
        self._grpc = grpc_routes(self._table)

    def add_to(self, builder: MuxBuilder, forward_grpc: Route, forward_http: Route, has_json: bool) -> None:
        """Add the routes to `builder`. Requests without keys go to `forward_grpc` and `forward_http`."""
        for path, route in self._grpc.items():
            is_free = path[1:].decode() in WITHOUT_KEYS and path not in self._own
            builder.grpc(path, forward_grpc if is_free else route)
        builder.grpc_fallback(UnknownMethodRoute(self._table))
        add_member_pages(builder, PAGES_WITHOUT_KEYS, forward_http)
        if has_json:
            for path, route in json_routes(self._table).items():
                builder.path(path, route)
            for prefix in (PREFIX, *ALIASES):
                builder.prefix(f"{prefix}/".encode(), JsonNotFoundRoute())
