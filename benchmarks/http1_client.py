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
    """See http2_client.Connection; streams are the numbers of requests. One may be under way at a time."""

    def __init__(self, authority: str, *paths: str, scheme: str = "http", headers: Sequence[Header] = ()) -> None:
        fields = ((b"Host", authority.encode()), (b"Content-Type", b"application/json"), *headers)
        lines = b"".join(name + b": " + value + b"\r\n" for name, value in fields)
        self._heads = [b"POST %s HTTP/1.1\r\n%s" % (path.encode(), lines) for path in paths]
        self.output = bytearray()
        self._input = b""
        self._stream = 0

    def request(self, body: bytes, end: bool = True, path: int = 0) -> int:
        """Asks with all of `body`."""
        assert end, "streamed requests are not supported"
        self._stream += 1
        self.output += b"%sContent-Length: %d\r\n\r\n%s" % (self._heads[path], len(body), body)
        return self._stream

    def send(self, stream: int, body: bytes) -> None:
        """Nothing comes behind a request that is whole."""
        raise NotImplementedError

    def receive(self, data: bytes) -> list[tuple[int, bytes | None]]:
        """Raises `LoadFailedError` unless the answer is a 200 that says its length, as answers do that are no longer
        than a few keys."""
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
