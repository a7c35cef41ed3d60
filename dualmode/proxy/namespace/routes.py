"""The routes of a namespaced proxy: its own gRPC and JSON handlers, and the members' endpoints that expose no keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.edge.mux import MuxBuilder
from dualmode.errors import RpcError
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link, Route, Sink
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding.departed_clients import DepartedClients
from dualmode.proxy.forwarding.grpc_messages import MessageForward
from dualmode.proxy.forwarding.operation_limit import check_json_operations, most_operations
from dualmode.proxy.member_pages import WITHOUT_KEYS as PAGES_WITHOUT_KEYS
from dualmode.proxy.member_pages import add_member_pages
from dualmode.proxy.namespace.key_space import KeySpace
from dualmode.proxy.namespace.rewriting import WITHOUT_KEYS
from dualmode.proxy.namespace.service import NamespaceService
from dualmode.rpc.calls import Method
from dualmode.rpc.gateway.json_paths import ALIASES, GATEWAY_PREFIXES, PREFIX
from dualmode.rpc.gateway.responses import refuse
from dualmode.rpc.gateway.routes import JsonNotFoundRoute, json_routes
from dualmode.rpc.grpc.routes import UnknownMethodRoute, grpc_routes
from dualmode.rpc.method_table import MethodTable, Shared

_JSON_TXNS: Final = frozenset(prefix + b"kv/txn" for prefix in GATEWAY_PREFIXES)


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
                is_txn = path in _JSON_TXNS
                builder.path(path, _JsonTxnRoute(route, self._table.shared.receive_limit_bytes) if is_txn else route)
            for prefix in (PREFIX, *ALIASES):
                builder.prefix(f"{prefix}/".encode(), JsonNotFoundRoute())


class _JsonTxnRoute:
    """A route that refuses a JSON transaction with too many operations before another route parses it."""

    def __init__(self, route: Route, limit_bytes: int) -> None:
        #: The wrapped route, which `rpc.gateway.routes.upgraded` inspects.
        self.guarded_route = route
        self._limit_bytes = limit_bytes
        self.body_limit = route.body_limit

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        try:
            check_json_operations(body, self._limit_bytes)
        except RpcError as error:
            refuse(link, stream_id, error.forget_raising())
            return None
        return self.guarded_route.serve(link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.guarded_route.refuse_body(link, stream_id, head, start)
