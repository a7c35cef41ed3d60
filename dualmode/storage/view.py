"""Consistent snapshots of the store, which can be read while it is being written."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

from dualmode.errors import CorruptionError
from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.engines.rocksdb.options import RECORDS_FROM
from dualmode.storage.engines.rocksdb.tombstones import Tombstones
from dualmode.storage.failures import FailureLatch

#: The number of rows that a scan reads at a time.
_CHUNK_ROWS: Final = 256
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
        """Return rows as `View.rows` does. Continuing after the previous chunk needs no seek."""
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


class View:
    """The store as it was when `Backend.view` was called. It may be read in another thread.

    A view is one cursor per column family, because cursors on the binding's snapshots see later writes. Scans read in
    chunks, so they can be interleaved. The bounds of a scan must not lie on both sides of `RECORDS_FROM`.
    """

    def __init__(
        self,
        main: Any,
        records: Any,
        directory: Path,
        failures: FailureLatch,
        postponed: PostponedRows | None = None,
        twin: View | None = None,
        walk: Walk | None = None,
        usage: object = None,
        tombstones: Tombstones | None = None,
    ) -> None:
        """`main` and `records` are cursors, and `walk` is of the same state. `postponed` overlays their rows.

        The view refers to `usage` until it is closed or dropped, for `Backend.is_in_use`. It reports its scans of the
        main family to `tombstones`.
        """
        #: A second view of the same state, for a caller that alternates between two positions.
        self.twin = twin
        self.directory = directory
        self._postponed = postponed
        self._failures = failures
        self._main: _Cursor | None = _Cursor(main, failures, tombstones)
        self._records: _Cursor | None = _Cursor(records, failures)
        self._walk = walk
        self._usage = usage

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""
        return self._failures.report_corruption(detail)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of one row, or None if it does not exist."""
        for _, value in self.rows(key, key + b"\x00", limit=1):
            return value
        return None

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate lazily over the rows in [low, high)."""
        return self._scan(low, high, _CHUNK_ROWS, 0)

    def _scan(self, low: bytes, high: bytes, chunk_rows: int, chunk_bytes: int) -> Iterator[tuple[bytes, bytes]]:
        stored = partial(self._stored, chunk_rows, chunk_bytes)
        return stored(low, high) if self._postponed is None else self._postponed.scan(low, high, stored)

    def _stored(self, chunk_rows: int, chunk_bytes: int, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        while chunk := self._stored_rows(low, high, chunk_rows, chunk_bytes):
            yield from chunk
            if len(chunk) < chunk_rows and not chunk_bytes:
                return
            low = chunk[-1][0] + b"\x00"

    def rows(self, low: bytes, high: bytes, limit: int = 0, limit_bytes: int = 0) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows (0: all) in [low, high), stopping once their values total `limit_bytes`.

        A `limit_bytes` of 0 means no limit. A call that continues after the last returned row needs no seek.
        """
        if self._postponed is None:
            return self._stored_rows(low, high, limit, limit_bytes)
        found: list[tuple[bytes, bytes]] = []
        left_bytes = limit_bytes or sys.maxsize
        for key, value in self._scan(low, high, limit or _CHUNK_ROWS, limit_bytes):
            found.append((key, value))
            left_bytes -= len(value)
            if len(found) == limit or left_bytes <= 0:
                break
        return found

    def _stored_rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        cursor, walk = self._records if low >= RECORDS_FROM else self._main, self._walk
        assert cursor is not None, "the view is closed"
        assert low >= RECORDS_FROM or high <= RECORDS_FROM, "a scan reads one column family"
        if walk is not None and limit and low == walk.position and high <= walk.high:
            found = walk.take(limit, limit_bytes or sys.maxsize)
            if not walk.is_exhausted and found[-1][0] < high:
                return found
            self._walk = None  # the cursor reads the last chunk, because it can tell the end from damage
        return cursor.rows(low, high, limit, limit_bytes)

    def close(self) -> None:
        """Release the cursors, so that RocksDB can drop old data."""
        self._main = self._records = self._walk = None
        self._usage = None
        if self.twin is not None:
            self.twin.close()
