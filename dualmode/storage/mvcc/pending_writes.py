"""The rows written by the current batch, overlaid on the backend."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator

from dualmode.storage.backend import Backend
from dualmode.storage.changed_rows import merge
from dualmode.storage.read_limits import first


class PendingRows:
    """The backend's rows as the current batch sees them.

    `written` maps a row key to its new value, or to None for a deletion. The store's hot path reads it directly.
    """

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.written: dict[bytes, bytes | None] = {}
        #: The sorted keys of `written`. The first scan of a batch builds the list, and `put` maintains it.
        self.order: list[bytes] | None = None

    def clear(self) -> None:
        """Forget the writes of the finished batch."""
        self.written = {}
        self.order = None

    def put(self, row: bytes, value: bytes | None) -> None:
        """Write a row, or delete it if `value` is None."""
        if self.order is not None and row not in self.written:
            insort(self.order, row)
        self.written[row] = value

    def get(self, row: bytes) -> bytes | None:
        """Return the value of a row, or None if it does not exist."""
        if row in self.written:
            return self.written[row]
        return self.backend.get(row)

    def between(self, low: bytes, high: bytes) -> list[bytes]:
        """Return the sorted row keys in [low, high) that this batch has written or deleted."""
        if not self.written:
            return []
        if self.order is None:
            self.order = sorted(self.written)
        return self.order[bisect_left(self.order, low) : bisect_left(self.order, high)]

    def rows(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the rows in [low, high) in key order."""
        changed = self.between(low, high)
        if not changed:
            return self.backend.scan(low, high)
        return merge(self.backend.scan(low, high), changed, self.written)


def values_of(rows: Iterator[tuple[bytes, bytes]], limit: int) -> list[bytes]:
    """Return the values of the first `limit` rows (0: all)."""
    return [value for _, value in first(rows, limit)]
