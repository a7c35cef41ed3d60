"""The routes of the JSON gateway, which call the same handlers as gRPC without an internal gRPC connection.

A unary call takes one JSON object and returns one. A streaming call takes a sequence of objects and returns one line
per message.
"""

from __future__ import annotations

from dualmode.http.interface import RequestHead
from dualmode.http.routing import BodylessRoute, Link, Route, innermost
from dualmode.rpc.calls import Kind
from dualmode.rpc.gateway.json_paths import with_aliases
from dualmode.rpc.gateway.responses import NOT_FOUND, refuse
from dualmode.rpc.gateway.streaming import JsonStreamRoute
from dualmode.rpc.gateway.unary import JsonUnaryRoute
from dualmode.rpc.method_table import MethodTable


def json_routes(table: MethodTable) -> dict[bytes, Route]:
    """Return the route for each gateway path, under all three prefixes."""
    routes: dict[bytes, Route] = {}
    for entry in table.entries.values():
        route: Route = JsonUnaryRoute(entry) if entry.method.kind is Kind.UNARY else JsonStreamRoute(entry)
        for path in entry.json_paths:
            for alias in with_aliases(path):
                routes[alias.encode()] = route
    return routes


def upgraded(route: Route) -> Route | None:
    """Return a WebSocket route around a gateway route, or None for any other route. An `access_guard.Upgrade`."""
    if not isinstance(innermost(route), JsonUnaryRoute | JsonStreamRoute | JsonNotFoundRoute):
        return None
    from dualmode.rpc.gateway.websocket import WebSocketRoute  # slow to import and rarely used

    return WebSocketRoute(route)


class JsonNotFoundRoute(BodylessRoute):
    """The route for unknown paths under the gateway's prefixes, which responds with a JSON 404."""

    body_limit = 0

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        refuse(link, stream_id, NOT_FOUND())
