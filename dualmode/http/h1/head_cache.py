"""A per-connection cache of parsed HTTP/1.1 request heads."""

from __future__ import annotations

from typing import Final, NamedTuple

from dualmode.http.h1.messages import is_plain
from dualmode.http.interface import RequestHead

#: The number of request heads cached per connection. A client sends nearly the same head each time.
HTTP1_CACHED_HEADS: Final = 32


class KnownHead(NamedTuple):
    """A parsed request head, with its body limit and its body length."""

    head: RequestHead
    body_limit: int
    body_bytes: int

    def fits(self, received_bytes: int) -> bool:
        """Return whether the body is within its limit and has been received completely."""
        return self.body_bytes <= self.body_limit and self.body_bytes <= received_bytes


class KnownHeads:
    """A small cache of the short request heads of one connection."""

    def __init__(self) -> None:
        self._known: dict[bytes, KnownHead] = {}

    def get(self, raw_head: bytes) -> KnownHead | None:
        """Return the cached head for exactly these bytes, or None."""
        return self._known.get(raw_head)

    def remember(self, raw_head: bytes, known: KnownHead) -> None:
        """Cache a head if it has no connection-specific fields and its body is buffered and of known length."""
        if known.body_bytes < 0 or known.body_limit < 0 or not is_plain(raw_head):
            return
        if len(self._known) >= HTTP1_CACHED_HEADS:
            self._known.clear()
        self._known[raw_head] = known
