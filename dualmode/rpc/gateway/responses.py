"""The JSON and HTTP form of responses and errors, compatible with both generations of etcd's gateway.

etcd 3.5 and earlier write `{"error": text, "message": text, "code": n}`. Since 3.6, it writes `{"code": n, "message":
text, "details": []}`. dualmode includes all of these fields.
"""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.errors import DEADLINE_EXCEEDED, HTTP_STATUS, Code, RpcError, fixed_error
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link
from dualmode.rpc.gateway.json_encode import encode
from dualmode.rpc.grpc.framing import too_large
from dualmode.rpc.grpc.status import encode_message
from dualmode.rpc.retry_hints import http_hints

_CONTENT_TYPE: Final = (b"content-type", b"application/json")
_GRPC_CONTENT_TYPE: Final = (b"grpc-metadata-content-type", b"application/grpc")
#: nginx's non-standard status for a cancelled request, which has no reason phrase.
_CLIENT_CLOSED_REQUEST: Final = 499

OK_HEAD: Final = Fields((b":status", b"200"), _CONTENT_TYPE, _GRPC_CONTENT_TYPE)
#: What surrounds the JSON of each message of a stream.
STREAM_LINE_START: Final = b'{"result":'
STREAM_LINE_END: Final = b"}\n"
NOT_FOUND: Final = fixed_error(Code.NOT_FOUND, "Not Found")
METHOD_NOT_ALLOWED: Final = fixed_error(Code.UNIMPLEMENTED, "Method Not Allowed")

_ERROR_HEADS: Final = {
    status: Fields((b":status", b"%d" % status), _CONTENT_TYPE) for status in sorted(set(HTTP_STATUS.values()))
}


def error_head(error: RpcError) -> Fields:
    """Return the response head for an error."""
    head = _ERROR_HEADS[HTTP_STATUS[error.code]]
    if error.code is Code.UNAUTHENTICATED:
        return head.plus((b"www-authenticate", encode_message(error.message)))
    hints = http_hints(error)
    return head.plus(*hints) if hints else head


def error_body(error: RpcError) -> bytes:
    """Return the response body for a unary call's error."""
    body = {"error": _message(error), "message": _message(error), "code": error.code, "details": []}
    return json.dumps(body, separators=(",", ":")).encode()


def stream_line(text: str) -> bytes:
    """Return the line for one message of a stream."""
    return b"".join([STREAM_LINE_START, text.encode(), STREAM_LINE_END])


def stream_error_line(error: RpcError) -> bytes:
    """Return the last line of a stream that ends with an error."""
    return _line({"error": _stream_error(error)})


def stream_refusal_line(error: RpcError) -> bytes:
    """Return the only line of a stream that fails before its first message.

    etcd uses either the unary or the streaming format here, depending on where the error arises, so the line has the
    fields of both.
    """
    return _line({"error": _stream_error(error), "message": _message(error), "code": error.code, "details": []})


def _message(error: RpcError) -> str:
    """Return an error's text. etcd's gateway enforces a deadline itself, so that error lacks the server's prefix."""
    return "context deadline exceeded" if error.message == DEADLINE_EXCEEDED.message else error.message


def _stream_error(error: RpcError) -> dict[str, Any]:
    http_code = HTTP_STATUS[error.code]
    return {
        "grpc_code": error.code,
        "http_code": http_code,
        "message": _message(error),
        "http_status": "" if http_code == _CLIENT_CLOSED_REQUEST else HTTPStatus(http_code).phrase,
        "code": error.code,
        "details": [],
    }


def _line(body: dict[str, Any]) -> bytes:
    return json.dumps(body, separators=(",", ":")).encode() + b"\n"


def as_json(message_class: Any, message: bytes) -> str:
    """Convert a serialized response to JSON. Raises `RpcError` INTERNAL if it cannot be parsed."""
    try:
        return encode(message_class.FromString(message))
    except DecodeError as error:
        raise RpcError(Code.INTERNAL, f"the response cannot be decoded: {error}") from None


def refusal_of_size(head: RequestHead, limit_bytes: int) -> RpcError:
    """Return the error for an oversized body, with its declared size or else the smallest size that it can have."""
    announced = head.get(b"content-length")
    size = int(announced[:16]) if announced is not None and announced.isdigit() else 0
    return too_large(max(size, limit_bytes + 1), limit_bytes)


def refuse(link: Link, stream_id: int, error: RpcError) -> None:
    """Respond to a request with an error."""
    link.respond(stream_id, error_head(error), error_body(error))
