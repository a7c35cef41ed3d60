"""A minimal sans-I/O HTTP/1.1 client for loading the JSON gateway, with the same interface as `http2_client`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from benchmarks.h2load import LoadFailedError
from benchmarks.http2_client import Header

_HEAD_END: Final = b"\r\n\r\n"
_HEAD: Final = re.compile(rb"HTTP/1\.1 200 .*\r\ncontent-length: *(\d+)\r\n", re.IGNORECASE | re.DOTALL)


class Http1Connection:
    """A connection with at most one request in flight. Requests are numbered in place of stream IDs."""

    def __init__(self, authority: str, *paths: str, scheme: str = "http", headers: Sequence[Header] = ()) -> None:
        fields = ((b"Host", authority.encode()), (b"Content-Type", b"application/json"), *headers)
        lines = b"".join(name + b": " + value + b"\r\n" for name, value in fields)
        self._heads = [b"POST %s HTTP/1.1\r\n%s" % (path.encode(), lines) for path in paths]
        self.output = bytearray()
        self._input = b""
        self._stream = 0

    def request(self, body: bytes, end: bool = True, path: int = 0) -> int:
        """Queue a request with a complete body, and return its number."""
        assert end, "streamed requests are not supported"
        self._stream += 1
        self.output += b"%sContent-Length: %d\r\n\r\n%s" % (self._heads[path], len(body), body)
        return self._stream

    def send(self, stream: int, body: bytes) -> None:
        """Raise NotImplementedError, because request bodies are never streamed."""
        raise NotImplementedError

    def receive(self, data: bytes) -> list[tuple[int, bytes | None]]:
        """Process received bytes, and return the response's events once it is complete.

        Raises `LoadFailedError` unless the response has status 200 and a Content-Length, as small responses do.
        """
        self._input += data
        head, found, body = self._input.partition(_HEAD_END)
        if not found:
            return []
        length = _HEAD.match(head + b"\r\n")
        if length is None:
            raise LoadFailedError(f"expected a 200 response with a length: {self._input[:500]!r}")
        if len(body) > int(length[1]):
            raise LoadFailedError(f"more than one response to a request: {self._input[:500]!r}")
        if len(body) < int(length[1]):
            return []
        self._input = b""
        return [(self._stream, body), (self._stream, None)]
