"""Decides: the metadata of a call, read once per header block and kept beside it."""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.errors import Code, RpcError
from dualmode.http.interface import Pairs, RequestHead
from dualmode.rpc.timeouts import parse_timeout

#: A call whose `grpc-timeout` is shorter is over before it begins: no answer is made in this time.
SHORTEST_TIMEOUT_SECONDS: Final = 1e-5

UNKNOWN_API_VERSION: Final = "unknown"
_BEARER: Final = "Bearer "


class CallMetadata:
    """`rpc.calls.Metadata` of a gRPC request, and of any list of lower-case names and values."""

    __slots__ = (
        "_fields",
        "client_api_version",
        "encoding",
        "has_leader",
        "is_gateway",
        "refusal",
        "timeout_seconds",
        "token",
    )

    def __init__(self, fields: Pairs) -> None:
        self._fields = fields
        #: Why a call with this metadata cannot be served at all, or None.
        self.refusal: RpcError | None = None
        first = dict(fields[::-1])  # the first value of each name
        self.has_leader = first.get(b"hasleader") == b"true"
        self.token = _token(first.get(b"token"), first.get(b"authorization"))
        #: Whether the call came through a JSON gateway. etcd's own gateway marks its calls with this header.
        self.is_gateway = b"grpcgateway-accept" in first
        #: The value of `grpc-encoding`.
        self.encoding = first.get(b"grpc-encoding")
        self.client_api_version = self._client_api_version(first.get(b"client-api-version"))
        self.timeout_seconds = self._timeout_seconds(first.get(b"grpc-timeout"))

    @property
    def pairs(self) -> Pairs:
        """Names and values as they came."""
        return self._fields

    def get(self, name: str) -> str | None:
        """The first value under a lower-case name."""
        wanted = name.encode()
        for key, value in self._fields:
            if key == wanted:
                return value.decode("utf-8", "surrogateescape")
        return None

    def _client_api_version(self, value: bytes | None) -> str:
        if value is None:
            return UNKNOWN_API_VERSION
        try:
            return value.decode("utf-8")
        except UnicodeDecodeError:
            self.refusal = errors.INVALID_CLIENT_API_VERSION
            return UNKNOWN_API_VERSION

    def _timeout_seconds(self, value: bytes | None) -> float | None:
        if value is None:
            return None
        try:
            seconds = parse_timeout(value)
        except ValueError as error:
            self.refusal = RpcError(Code.INTERNAL, f"malformed grpc-timeout: {error}")
            return None
        if seconds < SHORTEST_TIMEOUT_SECONDS:
            self.refusal = errors.DEADLINE_EXCEEDED
        return seconds


def _token(token: bytes | None, authorization: bytes | None) -> str | None:
    """etcd takes both names with and without "Bearer "."""
    given = token if token is not None else authorization
    return None if given is None else given.decode("utf-8", "surrogateescape").removeprefix(_BEARER)


def metadata_of(head: RequestHead) -> CallMetadata:
    """The metadata of a gRPC request; heads of the same block share it."""
    cached = head.metadata
    if isinstance(cached, CallMetadata):
        return cached
    metadata = CallMetadata(head.fields)
    if head.method != b"POST":
        metadata.refusal = not_a_post(head.method)
    head.metadata = metadata
    return metadata


def not_a_post(method: bytes) -> RpcError:
    """In grpc-go's words."""
    name = method.decode("latin-1")
    return RpcError(Code.INTERNAL, f'Received a HEADERS frame with :method "{name}" which should be POST')
