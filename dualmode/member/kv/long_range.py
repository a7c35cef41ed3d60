"""Decides: the answer to a Range that is too long for one turn of the loop, in pieces of a bounded size.

A gRPC message says in front how long it is, so the view is read twice: to see how long the answer is, then to send it
as the client takes it. What is not too long is kept from the first time. So memory holds some pieces, never the whole.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from dualmode.member.kv import record_steps
from dualmode.member.kv.record_steps import DEFAULT_BOUNDS, Overlay, StepBounds
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.keys_only import without_values
from dualmode.member.state.kv.ranges import SortOrder
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.view import View

#: An answer up to this length is read once.
KEPT_BYTES: Final = 8 * 1024 * 1024
#: Records that are sorted at once, in a millisecond or two; then the runs are merged.
RUN_KEYS: Final = 2048

#: To look up a sorted record costs as much as reading so many neighbours.
LOOK_UP_KEYS: Final = 8

_MORE: Final = b"\x18\x01"
_UNSORTED: Final = 0

#: For `total`: nobody knows it, so all keys are walked over.
COUNTED_HERE: Final = -1

#: What a record is sorted by, and its key.
_Place = tuple[Any, bytes]
_sorted_by: Final = itemgetter(0)


def is_cut(request: Any) -> bool:
    """Whether no more than the limit is read, so that how many keys there are has to be found out otherwise."""
    return bool(request.limit > 0 and request.sort_order == _UNSORTED and not ranges.is_filtered(request))


class LongRange:
    """A RangeResponse from a view of the store. `measure` until it is done; then `pieces` are the message."""

    def __init__(
        self,
        view: View,
        request: Any,
        revision: int,
        header_field: bytes,
        total: int,
        check: Callable[[int, int], None],
        bounds: StepBounds = DEFAULT_BOUNDS,
        kept_bytes: int = KEPT_BYTES,
        overlay: Overlay | None = None,
    ) -> None:
        """`revision` is 0 for what the view has newest. `total`: how many keys the interval has, if the request
        `is_cut`. `check` hears how many keys the answer has so far and how long they are, and may raise."""
        self._view = view
        self._overlay = overlay or []
        self._request = request
        self._revision = revision
        self.header_field = header_field
        self._total = total
        self._check = check
        self._bounds = bounds
        self._limit: int = max(request.limit, 0)
        self._most = self._limit + 1 if is_cut(request) else sys.maxsize
        self._is_filtered = ranges.is_filtered(request)
        self._order = ranges.sort_order(request)
        self._runs: list[list[_Place]] | None = None
        #: Records read, and those of them that are not filtered out.
        self._count = 0
        self._found = 0
        #: Of the message, as far as it is measured.
        self.size_bytes = 0
        #: The number and size of the records in the response.
        self.sent_keys = self.sent_bytes = 0
        self._kept_bytes = kept_bytes
        self._kept: list[bytes] | None = []
        self._measuring = self._read()

    def measure(self) -> bool:
        """Does a step; True when `size_bytes` is the answer's."""
        piece = next(self._measuring, None)
        if piece is None:
            return True
        self.size_bytes += len(piece)
        if self._kept is not None:
            self._kept.append(piece)
            if self.size_bytes > self._kept_bytes:
                self._kept = None
        return False

    def pieces(self) -> Iterator[bytes]:
        """The message, a step in each piece, which may be empty."""
        return self._read() if self._kept is None else iter(self._kept)

    def close(self) -> None:
        """Lets go of the view."""
        self._view.close()

    def records(self) -> Iterator[bytes]:
        """The message without `ending`, in the same way."""
        if self._request.count_only:
            yield from self._counted()
            return
        sent, sent_bytes, order = 0, 0, self._order
        for kvs in self._fetched() if order is None else self._sorted(order):
            if self._limit:
                kvs = kvs[: self._limit - sent]
            sent += len(kvs)
            parts = ranges.elements(kvs)
            piece = without_values(parts) if self._request.keys_only else b"".join(parts)
            sent_bytes += len(piece)
            self._check(sent, sent_bytes)
            self.sent_keys, self.sent_bytes = sent, sent_bytes
            yield piece

    def ending(self) -> bytes:
        """Whether there is more, and how many keys there are: known once all records have been given."""
        more = _MORE if 0 < self._limit < self._found else b""
        return more + ranges.count_field(max(self._total, self._count))

    def _read(self) -> Iterator[bytes]:
        yield self.header_field
        yield from self.records()
        yield self.ending()

    def _scan(self) -> Iterator[list[bytes]]:
        request = self._request
        steps = record_steps.records(self._view, request.key, request.range_end, self._revision, self._bounds)
        return record_steps.overlaid(steps, self._overlay, self._bounds) if self._overlay else steps

    def _counted(self) -> Iterator[bytes]:
        """For a count that has to be of the view."""
        self._count = 0
        for kvs in self._scan():
            self._count += len(kvs)
            yield b""

    def _fetched(self) -> Iterator[list[bytes]]:
        """What the interval has, without what is filtered out."""
        request = self._request
        self._count = self._found = taken = 0
        for kvs in self._scan():
            self._count += len(kvs)
            kvs = kvs[: self._most - taken]
            taken += len(kvs)
            if self._is_filtered:
                kvs = ranges.filtered(kvs, request)
            self._found += len(kvs)
            self._check(min(self._found, self._limit or self._found), 0)  # before all is read only to be sorted
            yield kvs
            if taken == self._most and self._total != COUNTED_HERE:
                return

    def _sorted(self, order: SortOrder) -> Iterator[list[bytes]]:
        """The same in another order. What it is sorted by is kept of each record, and its key."""
        if self._runs is None:
            runs: list[list[_Place]] = [[]]
            for kvs in self._fetched():
                runs[-1] += [(order.of(kv), keyvalue.key_of(kv)) for kv in kvs]
                if len(runs[-1]) >= RUN_KEYS:
                    runs[-1].sort(key=_sorted_by, reverse=order.is_descending)
                    runs.append([])
                yield []
            runs[-1].sort(key=_sorted_by, reverse=order.is_descending)
            self._runs = runs
        found: list[bytes] = []
        size_bytes = 0
        places = merge(*self._runs, key=_sorted_by, reverse=order.is_descending)
        for _, key in islice(places, self._limit or None):
            kv = record_steps.record(self._view, key, self._revision, self._overlay)
            found.append(kv)
            size_bytes += len(kv)
            if len(found) * LOOK_UP_KEYS >= self._bounds.keys or size_bytes >= self._bounds.size_bytes:
                yield found
                found, size_bytes = [], 0
        yield found
