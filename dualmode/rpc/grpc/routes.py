"""The gRPC routes of a method table, and the route for unknown methods."""

from __future__ import annotations

from typing import Final

from dualmode.edge.mux import is_grpc
from dualmode.errors import Code, RpcError
from dualmode.http.interface import STREAMED, RequestHead
from dualmode.http.routing import Link, Route
from dualmode.rpc.grpc.status import error_only
from dualmode.rpc.grpc.streaming import GrpcStreamRoute
from dualmode.rpc.grpc.unary import GrpcUnaryRoute
from dualmode.rpc.metadata import not_a_post
from dualmode.rpc.method_table import MethodTable

_POST: Final = b"POST"


def grpc_routes(table: MethodTable) -> dict[bytes, Route]:
    """Return the route of each method by its `:path`."""
    return {
        path: GrpcUnaryRoute(entry) if entry.method.has_unary_handler else GrpcStreamRoute(entry)
        for path, entry in table.entries.items()
    }


class UnknownMethodRoute:
    """The route for gRPC requests that match no method. It responds without reading the body."""

    body_limit = STREAMED

    def __init__(self, table: MethodTable) -> None:
        self._table = table

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        http_status = 200
        if head.method != _POST:
            error = not_a_post(head.method)
            http_status = 405
        elif not is_grpc(head):
            text = (head.get(b"content-type") or b"").decode("latin-1")
            error = RpcError(Code.INVALID_ARGUMENT, f'invalid gRPC request content-type "{text}"')
            http_status = 415
        else:
            error = self._table.unknown(head.path)
        link.respond(stream_id, error_only(error, http_status), b"")

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Do nothing: a streamed body has no size limit, so this is never called."""
