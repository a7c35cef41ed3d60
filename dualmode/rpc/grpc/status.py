"""The HTTP/2 headers and trailers that carry a call's status (gRPC over HTTP/2, "Responses")."""

from __future__ import annotations

from functools import lru_cache
from typing import Final
from urllib.parse import unquote_to_bytes

from dualmode.errors import Code, RpcError
from dualmode.http.interface import Fields
from dualmode.rpc.retry_hints import grpc_hints

#: The number of error messages with cached header blocks. etcd has about sixty; others include client input.
CACHED_STATUSES: Final = 256
#: A longer error message is truncated. It may quote client input, and an oversized header block would make a proxy or
#: a client close its connection.
STATUS_CHARACTERS: Final = 4096

CONTENT_TYPE: Final = (b"content-type", b"application/grpc")

#: These are constants so that their HPACK encoding is cached.
HEAD: Final = Fields((b":status", b"200"), CONTENT_TYPE)
OK_TRAILERS: Final = Fields((b"grpc-status", b"0"))
#: The trailers-only response of a call that succeeds without sending a message.
OK_ONLY: Final = Fields((b":status", b"200"), CONTENT_TYPE, (b"grpc-status", b"0"))

_PLAIN: Final = frozenset(range(0x20, 0x7F)) - {ord("%")}


def encode_message(text: str) -> bytes:
    """Encode `grpc-message`: UTF-8, with everything except printable ASCII percent-encoded."""
    data = text.encode("utf-8", "surrogateescape")
    if _PLAIN.issuperset(data):
        return data
    return b"".join(b"%c" % byte if byte in _PLAIN else b"%%%02X" % byte for byte in data)


def decode_message(value: bytes) -> str:
    """Decode `grpc-message`, leaving invalid escapes as they are."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


def _pairs(code: Code, message: str) -> tuple[tuple[bytes, bytes], ...]:
    status = (b"grpc-status", b"%d" % code)
    return (status, (b"grpc-message", encode_message(message))) if message else (status,)


@lru_cache(maxsize=CACHED_STATUSES)
def _error_only(code: Code, message: str, http_status: int) -> Fields:
    return Fields((b":status", b"%d" % http_status), CONTENT_TYPE, *_pairs(code, message))


@lru_cache(maxsize=CACHED_STATUSES)
def _error_trailers(code: Code, message: str) -> Fields:
    return Fields(*_pairs(code, message))


def _shortened(message: str) -> str:
    return message if len(message) <= STATUS_CHARACTERS else message[:STATUS_CHARACTERS] + "..."


def error_only(error: RpcError, http_status: int = 200) -> Fields:
    """Return the trailers-only response for an error."""
    fields, hints = _error_only(error.code, _shortened(error.message), http_status), grpc_hints(error)
    return fields.plus(*hints) if hints else fields


def error_trailers(error: RpcError | None) -> Fields:
    """Return the trailers that follow a call's messages. None means OK."""
    if error is None:
        return OK_TRAILERS
    fields, hints = _error_trailers(error.code, _shortened(error.message)), grpc_hints(error)
    return fields.plus(*hints) if hints else fields
