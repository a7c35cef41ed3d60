"""Splitting of a byte stream into gRPC messages, without decoding them."""

from __future__ import annotations

from collections.abc import Callable

_PREFIX_BYTES = 5


class Messages:
    """A splitter that accepts chunks of any size and calls `each` with every complete message."""

    def __init__(self, each: Callable[[bytes], None] | None = None) -> None:
        self._each = each
        self._parts: list[bytes] = []
        self._have = 0
        self._need = _PREFIX_BYTES  # the prefix size, plus the message's length once that is known
        self._whole: list[bytes] = []
        self.received_bytes = 0

    @property
    def last(self) -> bytes:
        """The most recent complete message, or b"" if there is none."""
        return b"".join(self._whole)[_PREFIX_BYTES:]

    def receive(self, data: bytes) -> None:
        self.received_bytes += len(data)
        start = 0
        while start < len(data):
            part = data[start : start + self._need - self._have]
            self._parts.append(part)
            self._have += len(part)
            start += len(part)
            if self._have == _PREFIX_BYTES == self._need:
                self._need += int.from_bytes(b"".join(self._parts)[1:], "big")
            if self._have == self._need and self._have:
                self._finish()

    def _finish(self) -> None:
        self._whole, self._parts = self._parts, []
        self._have, self._need = 0, _PREFIX_BYTES
        if self._each is not None:
            self._each(self.last)
