"""Does: a store as it was at one moment, to be read while others write."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final

from dualmode.errors import CorruptionError
from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.failures import FailureLatch
from dualmode.storage.rocksdb import RECORDS_FROM

#: Rows that are read at a time.
_CHUNK_ROWS: Final = 256
#: Of a walk, before anybody looks how long they are: each may have the size of a request.
_WALKED_ROWS: Final = 16


def check_cursor(cursor: Any, failures: FailureLatch) -> None:
    """Raise `StorageError` if a cursor that is no longer valid stopped at an error rather than at the end."""
    try:
        cursor.status()
    except Exception as error:
        raise failures.record("read", error) from error


class Walk:
    """All rows of an interval as they were at one moment, to be read once, from its beginning: for half the price."""

    def __init__(self, low: bytes, high: bytes, rows: Iterator[tuple[bytes, bytes]]) -> None:
        """`rows` may end early at a damaged block and say nothing."""
        #: Where the next rows begin.
        self.position = low
        self.high = high
        #: Nothing more comes; it may be the end, or damage.
        self.is_over = False
        self._rows = rows

    def take(self, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        """The next `limit` rows, or fewer, once they have `limit_bytes` or it is over."""
        found: list[tuple[bytes, bytes]] = []
        while len(found) < limit and limit_bytes > 0:
            chunk = list(islice(self._rows, min(_WALKED_ROWS, limit - len(found))))
            if not chunk:
                self.is_over = True
                break
            found += chunk
            limit_bytes -= sum([len(value) for _, value in chunk])
        if found:
            self.position = found[-1][0] + b"\x00"
        return found


class _Cursor:
    """One of the binding's, which is moved about. It sees the store of the moment when it was made."""

    def __init__(self, cursor: Any, failures: FailureLatch) -> None:
        self._cursor = cursor
        self._failures = failures
        #: The row that it stands on, when it was the last of a chunk.
        self._last: bytes | None = None

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        """As `View.rows` has it. Those behind the last chunk are had without a search."""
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
                return found
            value = value_of()
            found.append((key, value))
            left_bytes -= len(value)
            if len(found) == limit or left_bytes <= 0:
                self._last = key
                return found
            advance()
        check_cursor(cursor, self._failures)
        return found


class View:
    """The store as it was when `Backend.view` was called.

    It is two cursors, one for each family of rows: the snapshots of the binding do not serve, because cursors on them
    see later writes. Scans take rows in chunks, so that one may be begun while another is under way. It may be read in
    another thread.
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
    ) -> None:
        """The first cursor sees the rows below `boundary`, the second one the others. `postponed` is seen on top of
        what they have. `walk` is of the same moment."""
        #: Another one of the same moment, for who reads in two places in turns.
        self.twin = twin
        self.directory = directory
        self._postponed = postponed
        self._failures = failures
        self._main: _Cursor | None = _Cursor(main, failures)
        self._records: _Cursor | None = _Cursor(records, failures)
        self._walk = walk

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""
        return self._failures.report_corruption(detail)

    def get(self, key: bytes) -> bytes | None:
        """The value of one row, None when there is none."""
        for _, value in self.rows(key, key + b"\x00", limit=1):
            return value
        return None

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows, read in chunks as they are asked for."""
        return self._stored(low, high) if self._postponed is None else self._postponed.scan(low, high, self._stored)

    def _stored(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        while True:
            chunk = self._stored_rows(low, high, _CHUNK_ROWS, 0)
            yield from chunk
            if len(chunk) < _CHUNK_ROWS:
                return
            low = chunk[-1][0] + b"\x00"

    def rows(self, low: bytes, high: bytes, limit: int = 0, limit_bytes: int = 0) -> list[tuple[bytes, bytes]]:
        """The first `limit` rows (0: all), and no more once their values have `limit_bytes` (0: no bound). Whoever asks
        for those behind them next is served from there, without a search."""
        if self._postponed is None:
            return self._stored_rows(low, high, limit, limit_bytes)
        found: list[tuple[bytes, bytes]] = []
        left_bytes = limit_bytes or sys.maxsize
        for key, value in self.scan(low, high):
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
            if not walk.is_over and found[-1][0] < high:
                return found
            self._walk = None  # the last chunk is read by a cursor, which tells the end from damage
        return cursor.rows(low, high, limit, limit_bytes)

    def keys(self, low: bytes, high: bytes) -> Iterator[bytes]:
        """The keys, read in chunks as they are asked for."""
        return (key for key, _ in self.scan(low, high))

    def close(self) -> None:
        """Lets go of the old versions."""
        self._main = self._records = self._walk = None
        if self.twin is not None:
            self.twin.close()
