"""A cache of parsed keep-alive requests and their framed responses.

A client sends identical bytes for as long as it holds a lease, and the response only changes with the revision or the
TTL. Caching both avoids protobuf on this path.
"""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb
from dualmode.rpc.decode import decode
from dualmode.rpc.grpc.framing import prefix
from dualmode.runtime.varints import varint

#: The tags of a LeaseKeepAliveResponse.
_ID: Final = b"\x10"
_TTL: Final = b"\x18"

#: Maximum number of cached requests. Each entry takes about 300 bytes.
CACHED_KEEP_ALIVES: Final = 16_384
#: A tag and the longest varint. Longer requests contain unknown fields and are not cached.
_CACHED_REQUEST_BYTES: Final = 11


class KeepAliveResponse:
    """The most recent LeaseKeepAliveResponse for one lease."""

    __slots__ = ("_frame", "_header_field", "_id_field", "_ttl_seconds", "lease_id")

    def __init__(self, lease_id: int) -> None:
        self.lease_id = lease_id
        self._id_field = _ID + varint(lease_id) if lease_id else b""
        self._ttl_seconds = -1
        self._header_field = b""
        self._frame = b""

    def frame(self, header_field: bytes, ttl_seconds: int) -> bytes:
        """Return the response with this header (field 1, including tag and length) and TTL as a gRPC frame."""
        if ttl_seconds != self._ttl_seconds or header_field is not self._header_field:
            message = header_field + self._id_field + (_TTL + varint(ttl_seconds) if ttl_seconds else b"")
            self._header_field, self._ttl_seconds = header_field, ttl_seconds
            self._frame = prefix(len(message)) + message
        return self._frame


class KeepAliveResponses:
    """Responses by serialized request. The cache is emptied when it is full."""

    __slots__ = ("_by_request", "_max_entries")

    def __init__(self, max_entries: int = CACHED_KEEP_ALIVES) -> None:
        self._max_entries = max_entries
        self._by_request: dict[bytes, KeepAliveResponse] = {}

    def get(self, request: bytes) -> KeepAliveResponse:
        """Return the response for a serialized LeaseKeepAliveRequest. Raises `RpcError` if it is malformed."""
        response = self._by_request.get(request)
        if response is None:
            response = KeepAliveResponse(decode(etcdserverpb.LeaseKeepAliveRequest, request).ID)
            if len(request) <= _CACHED_REQUEST_BYTES:
                if len(self._by_request) >= self._max_entries:
                    self._by_request.clear()
                self._by_request[request] = response
        return response
