"""Splitting of a body into consecutive JSON objects, wherever its chunks end.

Only strings and brackets are examined. The decoder checks that each object is valid JSON.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from typing import Final

from dualmode.errors import Code, fixed_error
from dualmode.rpc.gateway.json_decode import TOO_MANY_VALUES
from dualmode.rpc.grpc.framing import too_large

_SPACE: Final = b" \t\r\n"
#: A byte order mark counts as white space.
_SPACES: Final = re.compile(rb"(?:[ \t\r\n]+|\xef\xbb\xbf)*")
_OUTSIDE: Final = re.compile(rb'["{}\[\]]')
_INSIDE: Final = re.compile(rb'["\\]')

#: The quotes, brackets and escapes that one object may have. A key of 2 MiB with escaped line breaks needs a third.
MOST_SIGNS: Final = 128 * 1024

_UNEXPECTED_END: Final = fixed_error(Code.INVALID_ARGUMENT, "unexpected EOF")
_NO_OBJECT: Final = fixed_error(Code.INVALID_ARGUMENT, "json: an object is expected")


class JsonSplitter:
    """An `rpc.inbox.Splitter` for JSON objects. It scans each byte once, however the body is chunked."""

    __slots__ = ("_buffer", "_depth", "_is_in_string", "_limit_bytes", "_position", "_signs")

    def __init__(self, limit_bytes: int) -> None:
        self._buffer = bytearray()
        self._limit_bytes = limit_bytes
        self._begin()

    def _begin(self) -> None:
        #: How far the object at the start of the buffer has been scanned.
        self._position = 0
        self._depth = 0
        self._signs = 0
        self._is_in_string = False

    def feed(self, data: bytes) -> None:
        """Add a chunk of the body."""
        self._buffer += data

    def whole(self, data: bytes) -> list[bytes]:
        """Return no messages: JSON has no fast path, so all data goes through `feed`."""
        return []

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes fed but not yet taken."""
        return len(self._buffer)

    def take(self) -> bytes | None:
        """Remove and return the next object's text, or None if it is incomplete. Raises `RpcError`."""
        buffer = self._buffer
        if self._position == 0:
            space = _SPACES.match(buffer)
            assert space is not None, "it matches nothing as well"
            del buffer[: space.end()]  # a bytearray drops a prefix without copying
            if len(buffer) < len(BOM_UTF8) and BOM_UTF8.startswith(buffer):  # nothing, or part of a mark
                return None
            if buffer[0] != ord("{"):
                raise _NO_OBJECT
        end = self._scan()
        if (end or len(buffer)) > self._limit_bytes:
            raise too_large(end or len(buffer), self._limit_bytes)
        if not end:
            return None
        value = bytes(buffer[:end])
        del buffer[:end]
        self._begin()
        return value

    def _scan(self) -> int:
        """Scan on and return the offset after the current object, or 0 if it is incomplete."""
        buffer = self._buffer
        while True:
            match = (_INSIDE if self._is_in_string else _OUTSIDE).search(buffer, self._position)
            if match is None:
                self._position = max(self._position, len(buffer))  # an escape may have skipped past the end
                return 0
            self._signs += 1
            if self._signs > MOST_SIGNS:
                raise TOO_MANY_VALUES
            sign = buffer[match.start()]
            self._position = match.end()
            if sign == ord('"'):
                self._is_in_string = not self._is_in_string
            elif sign == ord("\\"):
                self._position += 1
            elif sign in b"{[":
                self._depth += 1
            else:
                self._depth -= 1
                if self._depth == 0:
                    return self._position

    def check_end(self) -> None:
        """Raise `RpcError` if the body has ended in the middle of an object."""
        if self._buffer.strip(_SPACE):
            raise _UNEXPECTED_END
