"""Requests that are buffered for inspection: parsing them, and handing them to a route that may expect a stream."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import DecodeError, Message

from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, RequestHead
from dualmode.http.routing import Link, Route, Sink
from dualmode.rpc.grpc.framing import PREFIX_BYTES, prefix

_Message = TypeVar("_Message", bound=Message)


def parsed_body(kind: type[_Message], body: bytes) -> _Message | None:
    """Parse a gRPC body that holds exactly one uncompressed message; return None for any other body."""
    if len(body) < PREFIX_BYTES or not body.startswith(prefix(len(body) - PREFIX_BYTES)):
        return None
    try:
        return kind.FromString(body[PREFIX_BYTES:])
    except DecodeError:
        return None


def pass_on(route: Route, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
    """Serve a complete request on `route`, as a stream if the route needs one. The body is already acknowledged."""
    if route.body_limit != STREAMED and (body or route.body_limit != WHOLE_OR_STREAMED):
        return route.serve(link, stream_id, head, body)
    sink = route.serve(link, stream_id, head, b"")
    assert sink is not None, "a streaming route returns a sink"
    sink.on_data(body, 0)
    sink.on_end(())
    return sink
