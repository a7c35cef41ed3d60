"""Snapshots of a RocksDB database."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from dualmode.storage.engines.rocksdb.tombstones import Tombstones
from dualmode.storage.failures import FailureLatch
from dualmode.storage.layout import RECORDS_FROM

#: The number of rows that a walk reads between two checks of its byte limit. Each may be as large as a request.
_WALKED_ROWS: Final = 16


def check_cursor(cursor: Any, failures: FailureLatch) -> None:
    """Raise `StorageError` if a cursor that is no longer valid stopped at an error rather than at the end."""
    try:
        cursor.status()
    except Exception as error:
        raise failures.record("read", error) from error


class Walk:
    """A single forward pass over an interval, using the binding's iterator, which is twice as fast as a cursor."""

    def __init__(self, low: bytes, high: bytes, rows: Iterator[tuple[bytes, bytes]]) -> None:
        """`rows` may stop silently at a damaged block."""
        #: The lower bound of the rows that have not been returned yet.
        self.position = low
        #: The upper bound of `rows`. It must be the same object, because the iterator only points to its bytes.
        self.high = high
        #: Whether the iterator has stopped, either at the end or at a damaged block.
        self.is_exhausted = False
        self._rows = rows

    def take(self, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        """Return the next `limit` rows, or fewer once their values total `limit_bytes` or the iterator stops."""
        found: list[tuple[bytes, bytes]] = []
        while len(found) < limit and limit_bytes > 0:
            chunk = list(islice(self._rows, min(_WALKED_ROWS, limit - len(found))))
            if not chunk:
                self.is_exhausted = True
                break
            found += chunk
            limit_bytes -= sum([len(value) for _, value in chunk])
        if found:
            self.position = found[-1][0] + b"\x00"
        return found


class _Cursor:
    """A repositionable RocksDB cursor, which sees its column family as it was when the cursor was created."""

    def __init__(self, cursor: Any, failures: FailureLatch, tombstones: Tombstones | None = None) -> None:
        self._cursor = cursor
        self._tombstones = tombstones
        self._failures = failures
        #: The key at the cursor, if it was the last one of the previous chunk.
        self._last: bytes | None = None

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        """Return rows as `Snapshot.rows` does. Continuing after the previous chunk needs no seek."""
        cursor = self._cursor
        last, self._last = self._last, None
        if last is not None and low == last + b"\x00":
            cursor.next()
        else:
            cursor.seek(low)
        valid, key_of, value_of, advance = cursor.valid, cursor.key, cursor.value, cursor.next
        found: list[tuple[bytes, bytes]] = []
        left_bytes = limit_bytes or sys.maxsize
        while valid():
            key = key_of()
            if key >= high:
                break
            value = value_of()
            found.append((key, value))
            left_bytes -= len(value)
            if len(found) == limit or left_bytes <= 0:
                self._last = key
                break
            advance()
        else:
            check_cursor(cursor, self._failures)
            key = high
        if self._tombstones is not None:
            self._tombstones.note_scan(low, key)  # the cursor has no bound, so it also steps over those after `high`
        return found


class RocksDbSnapshot:
    """A `Snapshot` made of one cursor per column family, because cursors on the binding's own see later writes."""

    def __init__(
        self, main: Any, records: Any, walk: Walk | None, failures: FailureLatch, tombstones: Tombstones
    ) -> None:
        """`main` and `records` are cursors, and `walk` is of the same state."""
        self._main = _Cursor(main, failures, tombstones)
        self._records = _Cursor(records, failures)
        self._walk = walk

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        cursor, walk = self._records if low >= RECORDS_FROM else self._main, self._walk
        assert low >= RECORDS_FROM or high <= RECORDS_FROM, "a scan reads one column family"
        if walk is not None and limit and low == walk.position and high <= walk.high:
            found = walk.take(limit, limit_bytes or sys.maxsize)
            if not walk.is_exhausted and found[-1][0] < high:
                return found
            self._walk = None  # the cursor reads the last chunk, because it can tell the end from damage
        return cursor.rows(low, high, limit, limit_bytes)
