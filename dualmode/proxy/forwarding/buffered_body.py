"""Requests that are buffered for inspection: parsing and limiting them, and handing them on to a route."""

from __future__ import annotations

from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, RequestHead
from dualmode.http.routing import Link, Route, Sink
from dualmode.rpc.grpc.framing import PREFIX_BYTES, prefix

_Message = TypeVar("_Message", bound=Message)

#: One comparison or operation is allowed for this many bytes of the size limit: 16,384 by default.
_BYTES_PER_OPERATION: Final = 128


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


def most_operations(limit_bytes: int) -> int:
    """Return the limit on comparisons and operations that goes with a size limit.

    Inspecting or rewriting takes microseconds per operation in one step, and an operation can be as small as two bytes.
    The members' `--max-txn-ops` is unknown here, so the limit is generous and grows with `--max-request-bytes`.
    """
    return limit_bytes // _BYTES_PER_OPERATION


def check_operations(request: etcdserverpb.TxnRequest, limit_bytes: int) -> None:
    """Raise TOO_MANY_OPERATIONS if a transaction and its nested ones exceed the limit, without visiting the excess."""
    left = most_operations(limit_bytes)
    unvisited = [request]
    while unvisited:
        txn = unvisited.pop()
        left -= len(txn.compare) + len(txn.success) + len(txn.failure)
        if left < 0:
            raise errors.TOO_MANY_OPERATIONS
        unvisited += [one.request_txn for one in (*txn.success, *txn.failure) if one.HasField("request_txn")]
