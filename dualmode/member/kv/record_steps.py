"""Decides: the records of an interval as they are or were, some at a time, from a view of the store.

Each list is a step: a bounded number of rows and bytes. It may be empty, where nothing was found so far.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from operator import itemgetter
from typing import Final

from dualmode.storage.mvcc import history, keyvalue, large_records, rows
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.interval import interval
from dualmode.storage.view import View

#: A step takes half a millisecond: small records cost 1.5 us each, large ones are copied. A Put in a cluster waits for
#: as many steps as it has ways to go, so half as much would be better still, but for the price of a turn of the loop.
STEP_KEYS: Final = 256
STEP_BYTES: Final = 128 * 1024
#: To write the same as JSON takes several times as long.
JSON_STEP_KEYS: Final = 96
JSON_STEP_BYTES: Final = 48 * 1024


@dataclass(frozen=True, slots=True)
class StepBounds:
    """How much is read in one step; the defaults are the program's own."""

    keys: int = STEP_KEYS
    size_bytes: int = STEP_BYTES


DEFAULT_BOUNDS: Final = StepBounds()
JSON_BOUNDS: Final = StepBounds(JSON_STEP_KEYS, JSON_STEP_BYTES)


#: Changes to apply on top of a view, in key order: (key, KeyValue), with None for a deletion.
Overlay = list[tuple[bytes, bytes | None]]
_key_of_change: Final = itemgetter(0)


def overlaid(steps: Iterator[list[bytes]], overlay: Overlay, bounds: StepBounds) -> Iterator[list[bytes]]:
    """Yield the records of `steps` with `overlay` applied."""
    start = 0
    for kvs in steps:
        end = bisect_right(overlay, keyvalue.key_of(kvs[-1]), start, key=_key_of_change) if kvs else start
        if end > start:
            merged: dict[bytes, bytes | None] = {keyvalue.key_of(kv): kv for kv in kvs}
            merged.update(overlay[start:end])
            yield from _in_steps(sorted(merged.items()), bounds)
            start = end
        else:
            yield kvs
    yield from _in_steps(overlay[start:], bounds)


def _in_steps(changes: Overlay, bounds: StepBounds) -> Iterator[list[bytes]]:
    found: list[bytes] = []
    size_bytes = 0
    for _, kv in changes:
        if kv is not None:
            found.append(kv)
            size_bytes += len(kv)
            if len(found) >= bounds.keys or size_bytes >= bounds.size_bytes:
                yield found
                found, size_bytes = [], 0
    yield found


def records(view: View, key: bytes, range_end: bytes, revision: int, bounds: StepBounds) -> Iterator[list[bytes]]:
    """The KeyValues in the order of keys, at `revision` (0: as the view has them newest)."""
    return _former(view, key, range_end, revision, bounds) if revision else _newest(view, key, range_end, bounds)


def record(view: View, key: bytes, revision: int, overlay: Overlay) -> bytes:
    """The KeyValue of one key that `records` has given."""
    position = bisect_left(overlay, key, key=_key_of_change)
    if position < len(overlay) and overlay[position][0] == key:
        return overlay[position][1] or b""
    if not revision:
        head = view.get(rows.HEAD + key)
        assert head is not None, "a view does not change"
        return large_records.record_of(view, head)
    version = history.version_at(view, key, revision)
    assert version is not None, "a view does not change"
    return _at(view, version[0], version[1])


def _newest(view: View, key: bytes, range_end: bytes, bounds: StepBounds) -> Iterator[list[bytes]]:
    position, end = head_rows(key, range_end)
    while True:
        heads = view.rows(position, end, bounds.keys, bounds.size_bytes)
        if not heads:
            return
        found: list[bytes] = []
        size_bytes = 0
        for _, head in heads:
            kv = large_records.record_of(view, head)
            found.append(kv)
            size_bytes += len(kv)
            if size_bytes >= bounds.size_bytes:  # heads may be short, and stand for long records
                yield found
                found, size_bytes = [], 0
        if found:
            yield found
        position = heads[-1][0] + b"\0"


class _Heads:
    """The newest records of an interval, for who asks for some of its keys in order: they are read on the way."""

    def __init__(self, view: View, end: bytes, bounds: StepBounds) -> None:
        self._view = view
        self._end = end
        self._bounds = bounds
        self._rows: deque[tuple[bytes, bytes]] = deque()

    def record(self, key: bytes) -> bytes:
        row = rows.HEAD + key
        while self._rows and self._rows[0][0] < row:
            self._rows.popleft()
        if not self._rows:
            self._rows.extend(self._view.rows(row, self._end, self._bounds.keys, self._bounds.size_bytes))
        found, head = self._rows.popleft()
        assert found == row, "the history of a view names a key that is not there"
        return large_records.record_of(self._view, head)


def _former(view: View, key: bytes, range_end: bytes, revision: int, bounds: StepBounds) -> Iterator[list[bytes]]:
    """What has not changed since is read as it is now, which is in the order of keys."""
    low, high = interval(key, range_end)
    heads = None if view.twin is None else _Heads(view.twin, head_rows(key, range_end)[1], bounds)
    found: list[bytes] = []
    size_bytes = 0
    for version in history.versions_at(view, low, high, revision, bounds.keys):
        if version != history.PAUSE:
            main, sub, prefix, is_newest = version
            if is_newest and heads is not None:
                kv = heads.record(rows.key_of_history(prefix))
            else:
                kv = _at(view, main, sub)
            found.append(kv)
            size_bytes += len(kv)
            if size_bytes < bounds.size_bytes:
                continue
        yield found
        found, size_bytes = [], 0
    yield found


def _at(view: View, main: int, sub: int) -> bytes:
    kv = view.get(rows.revision_row(main, sub))
    assert kv is not None, "the history of a view names a record that is not there"
    return kv
