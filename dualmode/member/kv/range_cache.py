"""Decides: which parts of the key space are kept in the form in which a Range answers them.

Programs list neighbouring keys: the same ones again and again, or others each time out of a part that all of them read.
So what a Range has read is kept as segments: some hundred cache each, framed as an answer has them. A range is a
few segments then, the first and the last of them cut. What no segment has is read from the store, and kept.

It is exact: a segment has all keys between its bounds as they are now. The store tells of every change; one that falls
into a segment is noted there and worked in when somebody reads it. A segment that is only written to is given up. For
an older revision a segment in which something has changed since is copied, with that undone: what it was is remembered
of the last changes (`recent_revisions.py`), and read from history for those before. Whoever reads page by page goes on
in what there was at the first page (`page_views.py`).

Memory is bounded. What was wanted again stays longer than what was read once, so a walk over everything pushes out
little but itself.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable
from operator import attrgetter, itemgetter
from typing import NoReturn, Protocol

from dualmode.member.kv.pinned_views import PinnedViews
from dualmode.member.kv.range_limit import NO_LIMIT, RangeLimit
from dualmode.member.kv.segment import DEFAULT_BOUNDS, SEGMENT_KEY_OVERHEAD_BYTES, Segment, SegmentBounds
from dualmode.member.kv.undo_log import UndoLog
from dualmode.member.state.kv.keys_only import without_values
from dualmode.member.state.kv.ranges import CachedPage, ReadTooLargeError, elements, field
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.changes import Change, Commit
from dualmode.storage.mvcc.interval import FROM_KEY


class CachedStore(Protocol):
    """What is needed of the store."""

    revision: int

    @property
    def compacted(self) -> int: ...

    def select_some(self, key: bytes, range_end: bytes, limit: int, limit_bytes: int) -> tuple[list[bytes], bool]: ...

    def changed_since(
        self, low: bytes, high: bytes | None, revision: int, most_rows: int, most_bytes: int
    ) -> tuple[dict[bytes, bytes], int] | None: ...

    def has_changed_since(self, low: bytes, high: bytes | None, revision: int, most_rows: int) -> bool: ...


class RangeCache:
    """The segments of one store, which tells of its changes (`Store.on_change`). Read between passes only.

    `keys_only`: their records have no values. `budget_bytes` bounds all of them together.
    """

    def __init__(
        self,
        store: CachedStore,
        past: UndoLog,
        views: PinnedViews,
        keys_only: bool,
        budget_bytes: int,
        bounds: SegmentBounds = DEFAULT_BOUNDS,
        range_limit: RangeLimit = NO_LIMIT,
    ) -> None:
        self._store = store
        self._past = past
        self._views = views
        self._bounds = bounds
        self._range_limit = range_limit
        self._keys_only = keys_only
        self._element_of: Callable[[bytes], bytes] = _without_value if keys_only else field
        self._budget_bytes = budget_bytes
        #: In order; no key is in two of them. `_lows` are where they begin.
        self._segments: list[Segment] = []
        self._lows: list[bytes] = []
        self.size_bytes = 0
        self._reads = 0
        #: What may still be read from the store, or looked into for the first time, for the answer under way.
        self._left_bytes = self._left_keys = 0

    def has(self, revision: int) -> bool:
        """Whether `read` knows this revision (0: now)."""
        store = self._store
        return revision <= 0 or store.compacted <= revision <= store.revision

    def read(self, low: bytes, high: bytes | None, limit: int = 0, revision: int = 0) -> CachedPage:
        """The first `limit` keys (0: all) in [low, high) at `revision`; None is past all keys. Raises
        `ReadTooLargeError`
        when that is too much for one turn of the loop."""
        is_past = 0 < revision < self._store.revision
        self._begin()
        maximum = limit or sys.maxsize
        pieces: list[bytes] = []
        total = response_bytes = 0
        rest = None
        position: bytes | None = low
        first = index = self._first(low)
        while rest is None and position is not None and _is_before(position, high):
            if response_bytes > self._bounds.response_bytes:
                self._abandon()
            if index == len(self._segments) or self._segments[index].low > position:
                self._fill(index, position, high, maximum - total)
            segment = self._segments[index]
            size_bytes = segment.size_bytes
            if limit and is_past and revision < self._past.start and not self._is_same(segment, revision):
                page = self._views.read(low, high, limit + 1, revision)
                if page is not None:
                    return self._framed(page, limit)
            if is_past:
                piece, count, rest = self._old_part_of(segment, position, high, maximum - total, revision)
            else:
                piece, count, rest = self._part_of(segment, position, high, maximum - total)
            self.size_bytes += segment.size_bytes - size_bytes
            pieces.append(piece)
            response_bytes += len(piece)
            total += count
            position = segment.high
            # Where a page begins or ends, the next walk over the pages will cut as well.
            index = self._settle(index, may_join=index > first and rest is None)
        if self.size_bytes > self._budget_bytes:
            self._evict()
        if self._range_limit.is_on:
            self._range_limit.check(total, response_bytes)
        if rest is not None and not is_past:
            self._views.begin(limit)
        return CachedPage(pieces, total, rest)

    def _framed(self, page: list[bytes], limit: int) -> CachedPage:
        """A page with these records, of which one may be more than the limit."""
        rest = None
        if len(page) > limit:
            page = page[:limit]
            rest = keyvalue.key_of(page[-1]) + b"\0"
        parts = elements(page)
        pieces = [without_values(parts)] if self._keys_only else parts
        if self._range_limit.is_on:
            self._range_limit.check(len(page), sum(map(len, pieces)))
        return CachedPage(pieces, len(page), rest)

    def ranked(
        self, low: bytes, high: bytes | None, limit: int, revision: int, tag: int, is_descending: bool
    ) -> tuple[list[bytes], int]:
        """(the elements of the first `limit` keys in [low, high) in the order of one of their numbers, how many keys
        there are). Where it is the same the order is that of keys. `tag` names the number; the key's is its place.
        Raises as `read` does."""
        self._begin()
        best: list[tuple[int, Segment, int]] = []
        total = 0
        position: bytes | None = low
        index = self._first(low)
        while position is not None and _is_before(position, high):
            if index == len(self._segments) or self._segments[index].low > position:
                self._fill(index, position, high, sys.maxsize - 1)
            segment = self._segments[index]
            size_bytes = segment.size_bytes
            if segment.changes:
                segment.renew(self._element_of)
            then = self._at(segment, revision) if 0 < revision < self._store.revision else segment
            first, end = then.places(position, high)
            count = end - first
            if tag == keyvalue.KEY_TAG:
                numbers = list(range(total, total + count))
            else:
                if not then.has_numbers(tag):
                    self._charge_scan(then)
                numbers = then.numbers(tag)[first:end]
            best += [(numbers[place], then, first + place) for place in _first_of(numbers, limit, is_descending)]
            total += count
            segment.last_use = self._reads
            self.size_bytes += segment.size_bytes - size_bytes
            position = segment.high
            index += 1
            if self.size_bytes > self._budget_bytes:
                self._evict()
                index = self._first(position or b"")
        best.sort(key=itemgetter(0), reverse=is_descending)
        found = [segment.element(place) for _, segment, place in best[:limit]]
        if self._range_limit.is_on:
            self._range_limit.check(len(found), sum(map(len, found)))
        return found, total

    def _begin(self) -> None:
        self._reads += 1
        self._left_bytes = self._bounds.response_read_bytes
        self._left_keys = self._bounds.response_read_keys

    def _charge_scan(self, segment: Segment) -> None:
        if self._left_keys <= 0:
            self._abandon()
        self._left_keys -= segment.count

    def _abandon(self) -> NoReturn:
        """What was read so far stays: whoever asks again gets further."""
        if self.size_bytes > self._budget_bytes:
            self._evict()
        raise ReadTooLargeError

    def _first(self, low: bytes) -> int:
        """The place of the segment that has `low`, or would have it."""
        index = bisect_right(self._lows, low)
        return index - 1 if index and _is_before(low, self._segments[index - 1].high) else index

    def _at(self, segment: Segment, revision: int) -> Segment:
        """The segment as it was: itself, where nothing has changed since."""
        changes = self._undoing(segment, segment.low, segment.high, revision)
        return segment.changed(changes, self._element_of) if changes else segment

    def _is_same(self, segment: Segment, revision: int) -> bool:
        """Whether nothing has changed in it behind a revision. History is asked once."""
        if segment.differs_until < revision < segment.same_since:
            if self._store.has_changed_since(segment.low, segment.high, revision, self._left_keys):
                segment.differs_until = revision
            else:
                segment.same_since = revision
        return revision >= segment.same_since

    def _undoing(self, segment: Segment, low: bytes, high: bytes | None, revision: int) -> dict[bytes, bytes]:
        """What makes [low, high) of a segment what it was. If that is anything, nothing waits to be worked in."""
        if revision >= self._past.start:
            changes = self._past.between(low, high, revision)
        else:
            result = self._store.changed_since(low, high, revision, self._left_keys, self._left_bytes)
            if result is None:
                self._abandon()
            changes, looked_at = result
            self._left_keys -= looked_at
            self._left_bytes -= sum(map(len, changes.values()))
        if changes:
            if segment.changes:
                segment.renew(self._element_of)
            segment.last_use = self._reads
        return changes

    def _part_of(
        self, segment: Segment, low: bytes, high: bytes | None, maximum: int
    ) -> tuple[bytes, int, bytes | None]:
        """What one segment has of the first `most` keys in [low, high): their elements, their number, and where the
        rest begins if that is in this segment."""
        if segment.changes:
            segment.renew(self._element_of)
        is_hot, segment.last_use = segment.last_use > 0, self._reads
        if segment.count > maximum or segment.low < low or (high is not None and _is_before(high, segment.high)):
            return segment.cut(low, high, maximum)
        segment.is_hot = is_hot
        return segment.elements, segment.count, None

    def _old_part_of(
        self, segment: Segment, low: bytes, high: bytes | None, maximum: int, revision: int
    ) -> tuple[bytes, int, bytes | None]:
        """The same at an older revision."""
        if revision >= segment.same_since:
            return self._part_of(segment, low, high, maximum)
        end = high if segment.high is None or (high is not None and high < segment.high) else segment.high
        changes = self._undoing(segment, low, end, revision)
        if not changes:
            return self._part_of(segment, low, high, maximum)
        if segment.count + len(changes) > maximum:
            return segment.changed(changes, self._element_of).cut(low, high, maximum)
        return *segment.cut_changed(low, high, changes, self._element_of), None

    def on_change(self, commits: Iterable[Commit] | None) -> None:
        """A pass has ended with these commits. None: the store may be any other one."""
        if commits is None:
            self._keep([])
            return
        lows = self._lows
        if not lows:
            return
        for commit in commits:
            for change in commit.changes:
                key = change.key
                index = bisect_right(lows, key) - 1
                if index >= 0 and _is_before(key, self._segments[index].high):
                    self._note(index, change, commit.revision)
        if self.size_bytes > self._budget_bytes:
            self._evict()

    def _note(self, index: int, change: Change, revision: int) -> None:
        segment = self._segments[index]
        segment.same_since, segment.differs_until = revision, revision - 1
        kv = b"" if change.is_delete else change.kv
        size_bytes = len(kv) + SEGMENT_KEY_OVERHEAD_BYTES
        segment.changes[change.key] = kv
        segment.size_bytes += size_bytes
        self.size_bytes += size_bytes
        if len(segment.changes) > self._bounds.changes:
            self._drop(index)

    # --- What is kept ------------------------------------------------------------------------------------------

    def _fill(self, index: int, low: bytes, high: bytes | None, maximum: int) -> None:
        """Reads from the store what begins at `low` and no segment has: `most` keys and the one that follows them, or a
        segment of the usual length; at least one is at `index` then. Raises `ReadTooLargeError` when enough
        was read."""
        if self._left_bytes <= 0 or self._left_keys <= 0:
            self._abandon()
        if index < len(self._lows) and _is_before(self._lows[index], high):
            high = self._lows[index]
        # Who wants few keys gets them out of a segment of the usual length: tiny ones cost more than they hold.
        limit = min(max(maximum + 1, self._bounds.keys), self._bounds.read_keys)
        kvs, has_more = self._store.select_some(low, FROM_KEY if high is None else high, limit, self._bounds.read_bytes)
        self._left_bytes -= sum(map(len, kvs))
        self._left_keys -= len(kvs)
        made = []
        if has_more:
            high = keyvalue.key_of(kvs[-1]) + b"\0"
            if 1 < len(kvs) == maximum + 1:
                # The next page begins between these two.
                end = keyvalue.key_of(kvs[-2]) + b"\0"
                made = self._made_of(kvs[:-1], low, end)
                kvs, low = kvs[-1:], end
        made += self._made_of(kvs, low, high)
        self._segments[index:index] = made
        self._lows[index:index] = [segment.low for segment in made]
        self.size_bytes += sum(segment.size_bytes for segment in made)

    def _made_of(self, kvs: list[bytes], low: bytes, high: bytes | None) -> list[Segment]:
        """The records as segments that have all of [low, high)."""
        step = 2 * max(1, min(self._bounds.keys, self._bounds.size_bytes // len(kvs[0]))) if kvs else 1
        parts = elements(kvs)
        made = []
        for first in range(0, len(parts) or 1, step):
            piece = parts[first : first + step]
            end = keyvalue.key_of(parts[first + step + 1]) if first + step < len(parts) else high
            joined = without_values(piece) if self._keys_only else b"".join(piece)
            made.append(Segment(low, end, joined, len(piece) // 2, self._store.revision))
            low = end or b""
        return made

    def _settle(self, index: int, may_join: bool) -> int:
        """Keeps segments neither too long nor too short, once one has been read; gives the place of the next."""
        segment = self._segments[index]
        if segment.count > 2 * self._bounds.keys:
            self._drop(index)  # who reads it again makes several of it
            return index
        previous = self._segments[index - 1]
        if (
            not may_join
            or previous.count + segment.count > self._bounds.keys
            or len(previous.elements) + len(segment.elements) > self._bounds.size_bytes
            or previous.high != segment.low
            or previous.changes
        ):
            return index + 1
        self._drop(index)
        self.size_bytes -= previous.size_bytes
        previous.absorb(segment)
        self.size_bytes += previous.size_bytes
        return index

    def _drop(self, index: int) -> None:
        self.size_bytes -= self._segments[index].size_bytes
        del self._segments[index], self._lows[index]

    def _evict(self) -> None:
        """Down to three quarters: first goes what was read once, then what was not read for longest."""
        excess = self.size_bytes - self._budget_bytes * 3 // 4
        gone: set[bytes] = set()
        for segment in sorted(self._segments, key=attrgetter("is_hot", "last_use")):
            if excess <= 0:
                break
            excess -= segment.size_bytes
            gone.add(segment.low)
        self._keep([segment for segment in self._segments if segment.low not in gone])

    def _keep(self, segments: list[Segment]) -> None:
        self._segments = segments
        self._lows = [segment.low for segment in segments]
        self.size_bytes = sum(segment.size_bytes for segment in segments)


def _is_before(key: bytes, end: bytes | None) -> bool:
    return end is None or key < end


def _without_value(kv: bytes) -> bytes:
    return field(keyvalue.without_value(kv))


def _first_of(numbers: list[int], limit: int, is_descending: bool) -> list[int]:
    """The places of the first `limit` numbers when they are sorted."""
    if limit == 1 and numbers:
        return [numbers.index(max(numbers) if is_descending else min(numbers))]
    return sorted(range(len(numbers)), key=numbers.__getitem__, reverse=is_descending)[:limit]
