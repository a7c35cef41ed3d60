"""Overlays of rows that are not yet written on top of the rows of a store."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from typing import Protocol


class RowWriter(Protocol):
    """The part of a write batch that `PostponedRows.write_to` uses."""

    def put(self, key: bytes, value: bytes, /) -> None: ...

    def delete(self, key: bytes, /) -> None: ...


class PostponedRows:
    """The changes of a batch that a full disk refused. Immutable, so any thread may read it.

    `written` maps a row key to its new value, or to None for a deletion.
    """

    def __init__(self, written: Mapping[bytes, bytes | None]) -> None:
        self._written = written
        self._order = sorted(written)

    def covers(self, row: bytes) -> bool:
        """Return whether this overlay writes or deletes `row`, so that the store need not be read."""
        return row in self._written

    def get(self, row: bytes) -> bytes | None:
        """Return the value of a row for which `covers` is true, or None if it is deleted."""
        return self._written.get(row)

    def scan(
        self, low: bytes, high: bytes, stored: Callable[[bytes, bytes], Iterator[tuple[bytes, bytes]]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the rows in [low, high), applying this overlay to those that `stored` yields."""
        changed = self._order[bisect_left(self._order, low) : bisect_left(self._order, high)]
        return merge(stored(low, high), changed, self._written)

    def write_to(self, batch: RowWriter) -> None:
        """Add these changes to `batch`."""
        for row in self._order:
            value = self._written[row]
            if value is None:
                batch.delete(row)
            else:
                batch.put(row, value)


def merge(
    rows: Iterator[tuple[bytes, bytes]], changed: list[bytes], written: Mapping[bytes, bytes | None]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the sorted `rows` with each of the sorted `changed` keys added, replaced or deleted as in `written`."""
    position, count = 0, len(changed)
    for key, value in rows:
        while position < count and changed[position] < key:
            new = written[changed[position]]
            if new is not None:
                yield changed[position], new
            position += 1
        if position < count and changed[position] == key:
            new = written[key]
            if new is not None:
                yield key, new
            position += 1
        else:
            yield key, value
    for key in changed[position:]:
        new = written[key]
        if new is not None:
            yield key, new
