"""A minimal sans-I/O HTTP/1.1 client for the JSON gateway, with the interface of `GoLikeConnection`."""

from __future__ import annotations

import re
from typing import Any, Final

from benchmarks.load.result import LoadFailedError
from dualmode.rpc.gateway.json_encode import encode

_REQUEST: Final = b"POST /v3/%s HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
_RESPONSE_HEAD: Final = re.compile(rb"HTTP/1\.1 200 .*\r\ncontent-length: *(\d+)\r\n", re.IGNORECASE | re.DOTALL)


class JsonConnection:
    """A connection with at most one request in flight, whose stream ID is always 1."""

    def __init__(self, authority: str) -> None:
        self._authority = authority.encode()
        self._input = b""
        self.output = bytearray()

    def call(self, method: str, request: Any, is_streaming: bool = False) -> int:
        """Queue a call of "KV/Put", "KV/Range" or "KV/Txn"."""
        body = encode(request).encode()
        self.output += _REQUEST % (method.lower().encode(), self._authority, len(body), body)
        return 1

    def messages(self, data: bytes) -> list[tuple[int, bytes | None]]:
        """Process received bytes, and return the body and the end of the stream once the response is complete.

        Raises `LoadFailedError` unless the response has status 200 and a Content-Length, as small responses do.
        """
        self._input += data
        head, separator, body = self._input.partition(b"\r\n\r\n")
        if not separator:
            return []
        length = _RESPONSE_HEAD.match(head + b"\r\n")
        if length is None or len(body) > int(length[1]):
            raise LoadFailedError(f"expected one 200 response with a length: {self._input[:500]!r}")
        if len(body) < int(length[1]):
            return []
        self._input = b""
        return [(1, body), (1, None)]
