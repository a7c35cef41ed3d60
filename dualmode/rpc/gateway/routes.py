"""Decides: the JSON gateway: POSTs of JSON as calls of the same methods that gRPC has, without a gRPC hop.

Unary: one JSON object in, one out. Streams: the request body is a sequence of objects, the answer one line per message.
"""

from __future__ import annotations

from typing import Any

from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link, Route
from dualmode.rpc.calls import Kind
from dualmode.rpc.gateway.json_paths import with_aliases
from dualmode.rpc.gateway.responses import NOT_FOUND, refuse
from dualmode.rpc.gateway.streaming import JsonStreamRoute
from dualmode.rpc.gateway.unary import JsonUnaryRoute
from dualmode.rpc.method_table import MethodTable


def json_routes(table: MethodTable) -> dict[bytes, Route]:
    """What a mux takes: the exact paths (all three prefixes) and their routes."""
    routes: dict[bytes, Route] = {}
    for entry in table.entries.values():
        route: Route = JsonUnaryRoute(entry) if entry.method.kind is Kind.UNARY else JsonStreamRoute(entry)
        for path in entry.json_paths:
            for alias in with_aliases(path):
                routes[alias.encode()] = route
    return routes


def upgraded(route: Route) -> Route | None:
    """An `access_guard.Upgrade`: the gateway's routes, and only those, can be spoken to through a WebSocket."""
    served: Any = route
    while hasattr(served, "behind"):  # a guard's
        served = served.behind
    if not isinstance(served, JsonUnaryRoute | JsonStreamRoute | JsonNotFoundRoute):
        return None
    from dualmode.rpc.gateway.websocket import WebSocketRoute  # few clients ask for one, and every start would pay

    return WebSocketRoute(route)


class JsonNotFoundRoute:
    """Under the gateway's prefixes, where nothing is: 404 in JSON."""

    body_limit = 0

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        refuse(link, stream_id, NOT_FOUND)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Whatever came with it, there is nothing here."""
        refuse(link, stream_id, NOT_FOUND)
