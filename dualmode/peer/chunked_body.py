"""An incremental decoder of chunked transfer coding (RFC 9112 section 7.1), which peer streams use.

It replaces h11 here because it runs for every peer message. Chunk extensions and trailers are ignored.
"""

from __future__ import annotations

import re
from typing import Final

from dualmode.errors import PeerError

#: Maximum size of a chunk header, including extensions.
PEER_CHUNK_HEAD_BYTES: Final = 256

#: The chunk size needs no limit beyond 16 digits, because chunk data is passed on as it arrives.
_HEAD: Final = re.compile(rb"([0-9A-Fa-f]{1,16})[ \t]*(?:;[^\r\n]*)?\r\n")
_END: Final = b"\r\n"


class ChunkedBody:
    """The decoder of one chunked body."""

    def __init__(self) -> None:
        #: An incomplete chunk header or chunk terminator.
        self._rest = b""
        #: The number of bytes missing from the current chunk.
        self._remaining_bytes = 0
        self._is_in_chunk = False
        self.is_over = False

    def feed(self, data: bytes) -> bytes:
        """Return the body bytes contained in `data`. Raises `PeerError` for invalid framing."""
        if self._rest:
            data, self._rest = self._rest + data, b""
        if not self._is_in_chunk and not self.is_over:
            start, stop = data.find(_END) + 2, len(data) - 2
            if start < stop and data[:start] == b"%x\r\n" % (stop - start) and data.endswith(_END):
                return data[start:stop]  # The usual case: exactly one chunk.
        chunks: list[bytes] = []
        position = 0
        while not self.is_over:
            if self._is_in_chunk:
                chunk = data[position : position + self._remaining_bytes]
                if chunk:
                    chunks.append(chunk)
                    position += len(chunk)
                    self._remaining_bytes -= len(chunk)
                if self._remaining_bytes:
                    break
                end = data[position : position + 2]
                if end != _END:
                    self._wait_for(end, _END.startswith(end))
                    break
                position += 2
                self._is_in_chunk = False
            head = _HEAD.match(data, position, position + PEER_CHUNK_HEAD_BYTES)
            if head is None:
                if position < len(data):
                    rest = data[position:]
                    self._wait_for(rest, b"\n" not in rest and len(rest) < PEER_CHUNK_HEAD_BYTES)
                break
            position = head.end()
            self._remaining_bytes = int(head[1], 16)
            self._is_in_chunk = self._remaining_bytes > 0
            self.is_over = not self._is_in_chunk
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def _wait_for(self, rest: bytes, may_become_right: bool) -> None:
        if not may_become_right:
            raise PeerError(f"not HTTP/1.1: invalid chunk boundary {rest[:40]!r}")
        self._rest = rest
