"""Reads at past revisions, using the history rows, which are sorted by key and then newest revision first."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.backend import Backend, Reader
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.view import View

_ANY_SUB: Final = (1 << 63) - 1
#: After this many versions of one key, a seek skips the rest.
_WALK_VERSIONS: Final = 16
#: Main revision, sub-revision, the key's history prefix, and whether this is the key's newest version.
Version = tuple[int, int, bytes, bool]
#: A placeholder that lets an incremental reader yield to the event loop.
PAUSE: Final[Version] = (0, 0, b"", False)
#: The number of records fetched from the backend at a time.
_FETCH_RECORDS: Final = 512
#: The length of the revision at the end of a history row's key.
_REVISION_BYTES: Final = 16
#: The suffix that, after a history prefix, sorts after all versions of the key.
_AFTER_VERSIONS: Final = b"\xff" * (_REVISION_BYTES + 1)
#: The number of history rows read at a time, enough for a page of 500 keys.
_CHUNK_ROWS: Final = 512
#: The number of records fetched between two checks of a byte limit.
_MEASURED_RECORDS: Final = 64
#: Fetching one record costs as much as reading this many history rows.
_RECORD_ROWS: Final = 8


def versions_at(
    reader: Reader, low: bytes, high: bytes | None, revision: int, pause_rows: int = 0
) -> Iterator[Version]:
    """Yield the version at `revision` of every key in [low, high) that existed then.

    Long stretches may yield nothing, so `PAUSE` is yielded after every `pause_rows` rows (0: never).
    """
    position = rows.history_prefix(low)
    end = rows.HISTORY_END if high is None else rows.history_prefix(high)
    done_prefix = b""  # the last key whose version at `revision` was found
    walking_prefix, walked = b"", 0
    seen = 0
    while position < end:
        scan = reader.scan(position, end)
        position = end
        for row, mark in scan:
            seen += 1
            if seen == pause_rows:
                seen = 0
                yield PAUSE
            prefix, main, sub = rows.history_of(row)
            if prefix != done_prefix and main <= revision:
                done_prefix = prefix
                if not mark:
                    yield main, sub, prefix, prefix != walking_prefix
                continue
            if prefix != walking_prefix:
                walking_prefix, walked = prefix, 0
            walked += 1
            if walked == _WALK_VERSIONS:
                position = prefix_end(prefix) if prefix == done_prefix else prefix + row_tail(revision)
                walked = 0
                break


def row_tail(revision: int) -> bytes:
    """Return the suffix that, after a history prefix, sorts just before the versions at or below `revision`."""
    return rows.history_row(b"", revision, _ANY_SUB)[len(rows.history_prefix(b"")) :]


def version_at(reader: Reader, key: bytes, revision: int) -> tuple[int, int, bool] | None:
    """Return (main, sub, is deletion) for the newest version of `key` at or below `revision`, or None."""
    prefix = rows.history_prefix(key)
    for row, mark in reader.rows(prefix + row_tail(revision), prefix_end(prefix), limit=1):
        _, main, sub = rows.history_of(row)
        return main, sub, bool(mark)
    return None


def record_row_at(view: View, key: bytes, tail: bytes) -> bytes | None:
    """Return the row of the record that `key` had at a revision, or None. `tail` is that revision's `row_tail`."""
    prefix = rows.history_prefix(key)
    for row, mark in view.rows(prefix + tail, prefix + _AFTER_VERSIONS, 1):
        return None if mark else rows.revision_row_of(row)
    return None


def is_put_after_delete(reader: Reader, main: int, sub: int) -> bool:
    """Return whether the key put at (main, sub) was deleted earlier in the same revision."""
    record = reader.get(rows.revision_row(main, sub))
    if record is None:
        return False
    key = keyvalue.key_of(record)
    start, end = rows.history_row(key, main, sub) + b"\0", prefix_end(rows.history_prefix(key))
    return any(mark and rows.history_of(row)[1] == main for row, mark in reader.rows(start, end, limit=1))


class PreviousRecords:
    """Lookups of the records that keys had before their changes. Use it as a context manager, without awaiting.

    The lookups share one view of the history rows, because opening a cursor costs as much as a seek.
    """

    def __init__(self, backend: Backend, compacted: int) -> None:
        self._backend = backend
        self._compacted = compacted
        self._view: View | None = None

    def before(self, key: bytes, revision: int) -> bytes | None:
        """Return the KeyValue of `key` just before a written revision, or None if it did not exist or is compacted."""
        if revision <= self._compacted:
            return None
        if self._view is None:
            self._view = self._backend.view()
        row = record_row_at(self._view, key, row_tail(revision - 1))
        if row is None:
            return None
        record = self._backend.get_once(row)
        if record is None:
            raise self._backend.report_corruption(f"the record at revision {rows.revision_of(row)[0]} is missing")
        return record

    def __enter__(self) -> Callable[[bytes, int], bytes | None]:
        return self.before

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()


def changed_since(
    backend: Backend, low: bytes, high: bytes | None, revision: int, max_rows: int, max_bytes: int
) -> tuple[dict[bytes, bytes], int] | None:
    """Return the values at `revision` of the keys in [low, high) that have changed since, and the cost in rows.

    The result maps each key, in order, to its KeyValue, or to b"" if it did not exist. Returns None if the cost would
    exceed `max_rows` or the records would exceed `max_bytes`.
    """
    tail = row_tail(revision)
    position = rows.history_prefix(low)
    end = rows.HISTORY_END if high is None else rows.history_prefix(high)
    was: dict[bytes, bytes] = {}
    found: list[tuple[bytes, bytes]] = []
    newer = key = b""  # the history prefix and the key that were last seen with a version above `revision`
    looked_at = 0
    while position < end:
        chunk = backend.rows(position, end, _CHUNK_ROWS)
        for row, mark in chunk:
            if row < position:
                continue
            prefix = row[:-_REVISION_BYTES]
            position = prefix + tail  # skips the key's other versions above `revision`
            if row < position:
                newer, key = prefix, rows.key_of_history(prefix)
                was[key] = b""
                continue
            position = prefix + _AFTER_VERSIONS
            if prefix == newer and not mark:
                found.append((key, rows.revision_row_of(row)))
        looked_at += len(chunk)
        if looked_at + len(found) * _RECORD_ROWS > max_rows:
            return None
        if len(chunk) < _CHUNK_ROWS:
            break
    for first in range(0, len(found), _MEASURED_RECORDS):
        some = found[first : first + _MEASURED_RECORDS]
        for (key, _), record in zip(some, _fetch(backend, [row for _, row in some]), strict=True):
            was[key] = record
            max_bytes -= len(record)
        if max_bytes < 0:
            return None
    return was, looked_at + len(found) * _RECORD_ROWS


def has_changed_since(backend: Backend, low: bytes, high: bytes | None, revision: int, max_rows: int) -> bool:
    """Return whether any key in [low, high) has changed since `revision`.

    Also returns True if finding out would take more than `max_rows` rows.
    """
    tail = row_tail(revision)
    position = rows.history_prefix(low)
    end = rows.HISTORY_END if high is None else rows.history_prefix(high)
    settled = b""  # the last key whose newest version was checked
    while position < end:
        chunk = backend.keys(position, end, _CHUNK_ROWS)
        for row in chunk:
            if row[:-_REVISION_BYTES] != settled:
                if row[-_REVISION_BYTES:] < tail:
                    return True
                settled = row[:-_REVISION_BYTES]
        if len(chunk) < _CHUNK_ROWS:
            return False
        max_rows -= len(chunk)
        if max_rows <= 0:
            return True
        position = prefix_end(settled)
    return False


def records_at(backend: Backend, low: bytes, high: bytes | None, revision: int, limit: int = 0) -> list[bytes]:
    """Return the first `limit` KeyValues (0: all) in [low, high) at `revision`, in key order."""
    found: list[bytes] = []
    wanted: list[bytes] = []
    for main, sub, _, _ in versions_at(backend, low, high, revision):
        wanted.append(rows.revision_row(main, sub))
        if len(found) + len(wanted) == limit:
            break
        if len(wanted) == _FETCH_RECORDS:
            found += _fetch(backend, wanted)
            wanted = []
    return found + _fetch(backend, wanted)


def _fetch(backend: Backend, wanted: list[bytes]) -> list[bytes]:
    if not wanted:
        return []
    records = backend.get_many(wanted)
    found = [record for record in records if record is not None]
    if len(found) != len(wanted):
        missing = wanted[records.index(None)]
        raise backend.report_corruption(f"the record at revision {rows.revision_of(missing)[0]} is missing")
    return found
