"""Error responses from the proxy itself, in the format of the caller's protocol."""

from __future__ import annotations

from dualmode.edge.mux import is_grpc
from dualmode.errors import RpcError
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link
from dualmode.rpc.gateway import responses as gateway_responses
from dualmode.rpc.grpc.status import error_only


def refuse(link: Link, stream_id: int, head: RequestHead, error: RpcError) -> None:
    """Respond with `error` as a gRPC status or in the JSON gateway's format."""
    if is_grpc(head):
        link.respond(stream_id, error_only(error), b"")
    else:
        gateway_responses.refuse(link, stream_id, error)
