"""A cache of key ranges, held in the serialized form of a RangeResponse.

Clients list the same or overlapping ranges repeatedly. What a range reads is therefore kept as segments of about 100
adjacent records. A response is the concatenation of a few segments, with the first and last one trimmed. Gaps are
filled from the store.

The cache is exact: a segment has every current key within its bounds. A change is recorded in its segment and merged at
the next read, and a segment that is only written to is dropped. For an older revision, a changed segment is copied with
the changes undone. Recent previous values come from `undo_log`, and older ones from the history rows. Later pages of a
list may be served by `pinned_views` instead.

Memory is bounded. Segments that were read more than once are evicted last, so a full scan evicts little besides its own
segments.
"""

from __future__ import annotations

import sys
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter, itemgetter
from typing import NoReturn, Protocol

from dualmode.member.kv.pinned_views import PinnedViews
from dualmode.member.kv.range_limit import NO_LIMIT, RangeLimit
from dualmode.member.kv.segment import DEFAULT_BOUNDS, SEGMENT_KEY_OVERHEAD_BYTES, CachedSegment, SegmentBounds
from dualmode.member.kv.undo_log import UndoLog
from dualmode.member.state.kv.deferred_ranges import Overlay
from dualmode.member.state.kv.keys_only import without_values
from dualmode.member.state.kv.ranges import CachedPage, Ranked, Ranking, ReadTooLargeError, elements, field
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.changes import Change, Commit
from dualmode.storage.mvcc.interval import FROM_KEY


class CachedStore(Protocol):
    """The part of the store that `RangeCache` uses."""

    revision: int

    @property
    def compacted(self) -> int: ...

    def select_page(
        self, key: bytes, range_end: bytes, limit: int, limit_bytes: int, needs_values: bool
    ) -> tuple[list[bytes], bool]: ...

    def changed_since(
        self, low: bytes, high: bytes | None, revision: int, most_rows: int, most_bytes: int
    ) -> tuple[dict[bytes, bytes], int] | None: ...

    def has_changed_since(self, low: bytes, high: bytes | None, revision: int, most_rows: int) -> bool: ...


class RangeCache:
    """The cached segments of one store. It must receive every change.

    It holds the state after the last finished apply batch, so only `ranked_with` may be called during a batch.
    With `keys_only`, the records have no values. `budget_bytes` limits the total size of the segments.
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
        self.budget_bytes = budget_bytes
        #: Sorted and disjoint. `_lows` holds their lower bounds.
        self._segments: list[CachedSegment] = []
        self._lows: list[bytes] = []
        self.size_bytes = 0
        self._reads = 0
        #: How much the current request may still read from the store or parse.
        self._left_bytes = self._left_keys = 0
        #: The end, limit and revision of the last page that was too large. The list's other pages are not attempted.
        self._large_list: tuple[bytes | None, int, int] | None = None
        #: The lowest and highest key of the staged revision so far, and whether segments between them have been filled.
        self._staged: tuple[bytes, bytes] | None = None
        self._has_filled_staged = False

    def has(self, revision: int) -> bool:
        """Return whether `read` can serve `revision`, where 0 is the current one."""
        store = self._store
        return revision <= 0 or store.compacted <= revision <= store.revision

    def read(self, low: bytes, high: bytes | None, limit: int = 0, revision: int = 0) -> CachedPage:
        """Return the first `limit` records (0: all) in [low, high) at `revision`. A `high` of None is unbounded.

        Raises `ReadTooLargeError` if that is too much work for one event-loop iteration.
        """
        if limit and self._large_list == (high, limit, revision):
            raise ReadTooLargeError
        is_past = 0 < revision < self._store.revision
        self._begin()
        maximum = limit or sys.maxsize
        chunks: list[bytes] = []
        total = response_bytes = 0
        rest = None
        position: bytes | None = low
        first = index = self._first(low)
        while rest is None and position is not None and _is_before(position, high):
            if response_bytes > self._bounds.response_bytes:
                self._large_list = high, limit, revision or self._store.revision
                self._abandon()
            if index == len(self._segments) or self._segments[index].low > position:
                self._fill(index, position, high, maximum - total, self._bounds.read_bytes)
            segment = self._segments[index]
            size_bytes = segment.size_bytes
            if limit and is_past and revision < self._past.start and not self._is_same(segment, revision):
                page = self._views.read(low, high, limit + 1, revision)
                if page is not None:
                    if self.size_bytes > self.budget_bytes:
                        self._evict()
                    return self._framed(page, limit)
            if is_past:
                try:
                    chunk, count, rest = self._old_part_of(segment, position, high, maximum - total, revision)
                except ReadTooLargeError:
                    # Records from the history are not cached, so another attempt would stop at the same place. The list
                    # is remembered, and its other pages are not attempted.
                    self._large_list = high, limit, revision
                    raise
            else:
                chunk, count, rest = self._part_of(segment, position, high, maximum - total)
            self.size_bytes += segment.size_bytes - size_bytes
            chunks.append(chunk)
            response_bytes += len(chunk)
            total += count
            position = segment.high
            # Keep page boundaries as segment boundaries, because the next list will use the same ones.
            index = self._settle(index, may_join=index > first and rest is None)
        if self.size_bytes > self.budget_bytes:
            self._evict()
        if self._range_limit.is_on:
            self._range_limit.check(total, response_bytes)
        if rest is not None and not is_past:
            self._views.begin(limit)
        return CachedPage(chunks, total, rest)

    def _framed(self, page: list[bytes], limit: int) -> CachedPage:
        """Frame the records of a pinned view as a page. `page` may hold one record more than `limit`."""
        rest = None
        if len(page) > limit:
            page = page[:limit]
            rest = keyvalue.key_of(page[-1]) + b"\0"
        parts = elements(page)
        chunks = [without_values(parts)] if self._keys_only else parts
        if self._range_limit.is_on:
            self._range_limit.check(len(page), sum(map(len, chunks)))
        return CachedPage(chunks, len(page), rest)

    def ranked(self, ranking: Ranking) -> Ranked:
        """Return the records that `ranking` asks for, with ties in key order. Raises what `read` does."""
        found = self.ranked_with(ranking, [])
        if self._range_limit.is_on:
            self._range_limit.check(found.records, sum(map(len, found.elements)))
        return found

    def ranked_with(self, ranking: Ranking, overlay: Overlay) -> Ranked:
        """Return what `ranked` would after the changes in `overlay`, which are not cached. No range limit applies.

        Raises `ReadTooLargeError` for a page of a large interval, whose other records the store counts without reading.
        """
        self._begin()
        high, revision = ranking.high, ranking.revision
        tags = [tag for tag, _, _ in ranking.filters]
        if ranking.tag != keyvalue.KEY_TAG:
            tags.append(ranking.tag)
        best: list[tuple[int, CachedSegment, int]] = []
        found: list[bytes] = []
        total = passed = 0
        left_bytes = self._bounds.counted_bytes if ranking.is_page else sys.maxsize
        position: bytes | None = ranking.low
        index = self._first(ranking.low)
        while position is not None and _is_before(position, high):
            if index == len(self._segments) or self._segments[index].low > position:
                self._fill(index, position, high, sys.maxsize - 1, min(left_bytes, self._bounds.read_bytes))
            segment = self._segments[index]
            size_bytes = segment.size_bytes
            left_bytes -= size_bytes
            if left_bytes <= 0:
                self._abandon()
            if segment.changes:
                segment.renew(self._element_of)
                self.size_bytes += segment.size_bytes - size_bytes
                size_bytes = segment.size_bytes
            then = self._at(segment, revision) if 0 < revision < self._store.revision else segment
            self._extract_numbers(then, tags)  # before the overlay, so that they stay cached
            if overlay and _is_before(overlay[0][0], segment.high):
                then = self._overlaid(then, overlay)
            first, end = then.places(position, high)
            self.size_bytes += segment.size_bytes - size_bytes
            places = _passing(then, first, end, ranking.filters)
            if places and ranking.is_page:
                found.append(then.slice(position, high, ranking.limit - passed)[0] if passed < ranking.limit else b"")
            elif places:
                best += _best_of(then, places, ranking, passed)
            passed += len(places)
            total += end - first
            segment.last_use = self._reads
            position = segment.high
            index += 1
            if self.size_bytes > self.budget_bytes:
                self._evict()
                index = self._first(position or b"")
        best.sort(key=itemgetter(0), reverse=ranking.is_descending)
        found += [segment.element(place) for _, segment, place in best[: ranking.limit]]
        if _is_before(ranking.low, high):
            self._settle_all(ranking.low, high)
        return Ranked(found, min(passed, ranking.limit), passed > ranking.limit, total)

    def _settle_all(self, low: bytes, high: bytes | None) -> None:
        """Settle the segments of an interval that has just been read. A queue would leave a trail of empty ones."""
        first = index = self._first(low)
        while index < len(self._lows) and _is_before(self._lows[index], high):
            index = self._settle(index, may_join=index > first)

    def _overlaid(self, segment: CachedSegment, overlay: Overlay) -> CachedSegment:
        """Return a copy of the segment with its part of `overlay` applied, or the segment if that part is empty."""
        first = bisect_left(overlay, segment.low, key=itemgetter(0))
        end = len(overlay) if segment.high is None else bisect_left(overlay, segment.high, key=itemgetter(0))
        if first == end:
            return segment
        return segment.changed({key: kv or b"" for key, kv in overlay[first:end]}, self._element_of)

    @property
    def last_cost(self) -> tuple[int, int]:
        """The keys and the bytes that the last request read from the store or parsed, even if it was too large."""
        return self._bounds.response_read_keys - self._left_keys, self._bounds.response_read_bytes - self._left_bytes

    def _begin(self) -> None:
        self._reads += 1
        self._left_bytes = self._bounds.response_read_bytes
        self._left_keys = self._bounds.response_read_keys

    def _extract_numbers(self, segment: CachedSegment, tags: list[int]) -> None:
        """Parse those of a segment's numeric fields that are not cached. Raises if the request has no budget left."""
        has_budget = self._left_keys > 0
        for tag in tags:
            if not segment.has_numbers(tag):
                if not has_budget:
                    self._abandon()
                self._left_keys -= segment.count
                segment.numbers(tag)

    def _abandon(self) -> NoReturn:
        """Raise `ReadTooLargeError`. Segments that were filled stay cached, so a repeated request gets further."""
        if self.size_bytes > self.budget_bytes:
            self._evict()
        raise ReadTooLargeError

    def _first(self, low: bytes) -> int:
        """Return the index of the segment that contains `low`, or at which it would be inserted."""
        index = bisect_right(self._lows, low)
        return index - 1 if index and _is_before(low, self._segments[index - 1].high) else index

    def _at(self, segment: CachedSegment, revision: int) -> CachedSegment:
        """Return the segment as it was at `revision`, which is the segment itself if it has not changed since."""
        changes = self._undoing(segment, segment.low, segment.high, revision)
        return segment.changed(changes, self._element_of) if changes else segment

    def _is_same(self, segment: CachedSegment, revision: int) -> bool:
        """Return whether the segment is unchanged since `revision`. The result of a history lookup is cached."""
        if segment.differs_until < revision < segment.same_since:
            if self._store.has_changed_since(segment.low, segment.high, revision, self._left_keys):
                segment.differs_until = revision
            else:
                segment.same_since = revision
        return revision >= segment.same_since

    def _undoing(self, segment: CachedSegment, low: bytes, high: bytes | None, revision: int) -> dict[bytes, bytes]:
        """Return the changes that restore [low, high) of a segment to `revision`.

        If there are any, the segment's pending changes are merged first.
        """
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
        self, segment: CachedSegment, low: bytes, high: bytes | None, maximum: int
    ) -> tuple[bytes, int, bytes | None]:
        """Return up to `maximum` framed records of a segment within [low, high), their number, and the next start key.

        The start key is None unless the segment has more records in the interval.
        """
        if segment.changes:
            segment.renew(self._element_of)
        is_hot, segment.last_use = segment.last_use > 0, self._reads
        if segment.count > maximum or segment.low < low or (high is not None and _is_before(high, segment.high)):
            return segment.slice(low, high, maximum)
        segment.is_hot = is_hot
        return segment.elements, segment.count, None

    def _old_part_of(
        self, segment: CachedSegment, low: bytes, high: bytes | None, maximum: int, revision: int
    ) -> tuple[bytes, int, bytes | None]:
        """Return what `_part_of` would have returned at `revision`."""
        if revision >= segment.same_since:
            return self._part_of(segment, low, high, maximum)
        end = high if segment.high is None or (high is not None and high < segment.high) else segment.high
        changes = self._undoing(segment, low, end, revision)
        if not changes:
            return self._part_of(segment, low, high, maximum)
        if segment.count + len(changes) > maximum:
            return segment.changed(changes, self._element_of).slice(low, high, maximum)
        return *segment.slice_changed(low, high, changes, self._element_of), None

    def on_change(self, commits: Iterable[Commit] | None) -> None:
        """Record the commits of an apply batch. None means that the changes are unknown, and clears the cache."""
        if commits is None:
            self._keep([])
            self._staged, self._has_filled_staged = None, False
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
        if self.size_bytes > self.budget_bytes:
            self._evict()

    def on_staged(self, page: Commit) -> None:
        """Drop the segments that a page of the staged revision changes."""
        keys = [change.key for change in page.changes]
        lows = self._lows
        for key in keys:
            if not lows:
                break
            index = bisect_right(lows, key) - 1
            if index >= 0 and _is_before(key, self._segments[index].high):
                self._drop(index)
        if self._staged is not None:
            keys.extend(self._staged)
        self._staged = min(keys), max(keys)

    def on_published(self) -> None:
        """Drop the segments that reads may have filled with keys whose page had already passed."""
        staged = self._staged
        if staged is not None and self._has_filled_staged:
            for index in range(bisect_right(self._lows, staged[1]) - 1, self._first(staged[0]) - 1, -1):
                self._drop(index)
        self._staged, self._has_filled_staged = None, False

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

    # --- Filling and eviction -------------------------------------------------------------------------------------

    def _fill(self, index: int, low: bytes, high: bytes | None, maximum: int, read_bytes: int) -> None:
        """Fill the gap that starts at `low` from the store, inserting at least one segment at `index`.

        Reads `maximum` keys plus one, or a segment of normal size if that is more, but stops soon after `read_bytes`.
        Raises `ReadTooLargeError` if the request has used up its budget.
        """
        if self._left_bytes <= 0 or self._left_keys <= 0:
            self._abandon()
        if index < len(self._lows) and _is_before(self._lows[index], high):
            high = self._lows[index]
        # Read a whole segment even for a few keys, since tiny segments are mostly overhead.
        limit = min(max(maximum + 1, self._bounds.keys), self._bounds.read_keys)
        kvs, has_more = self._store.select_page(
            low, FROM_KEY if high is None else high, limit, read_bytes, not self._keys_only
        )
        if has_more and not kvs:  # The first record has to be prefetched.
            self._abandon()
        self._left_bytes -= sum(map(len, kvs))
        self._left_keys -= len(kvs)
        made = []
        if has_more:
            high = keyvalue.key_of(kvs[-1]) + b"\0"
            if 1 < len(kvs) == maximum + 1:
                # The next page starts between the last two keys.
                end = keyvalue.key_of(kvs[-2]) + b"\0"
                made = self._made_of(kvs[:-1], low, end)
                kvs, low = kvs[-1:], end
        made += self._made_of(kvs, low, high)
        staged = self._staged
        if staged is not None and made[0].low <= staged[1] and _is_before(staged[0], high):
            self._has_filled_staged = True
        self._segments[index:index] = made
        self._lows[index:index] = [segment.low for segment in made]
        self.size_bytes += sum(segment.size_bytes for segment in made)

    def _made_of(self, kvs: list[bytes], low: bytes, high: bytes | None) -> list[CachedSegment]:
        """Return segments that hold `kvs` and together cover [low, high)."""
        step = 2 * max(1, min(self._bounds.keys, self._bounds.size_bytes // len(kvs[0]))) if kvs else 1
        parts = elements(kvs)
        made = []
        for first in range(0, len(parts) or 1, step):
            chunk = parts[first : first + step]
            end = keyvalue.key_of(parts[first + step + 1]) if first + step < len(parts) else high
            joined = without_values(chunk) if self._keys_only else b"".join(chunk)
            made.append(CachedSegment(low, end, joined, len(chunk) // 2, self._store.revision))
            low = end or b""
        return made

    def _settle(self, index: int, may_join: bool) -> int:
        """Drop an oversized segment or merge a small one into its predecessor, and return the next segment's index."""
        segment = self._segments[index]
        if segment.count > 2 * self._bounds.keys:
            self._drop(index)  # the next read refills it as several segments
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
        """Shrink to 75% of the budget. Segments that were read only once go first, then the least recently used."""
        excess = self.size_bytes - self.budget_bytes * 3 // 4
        removed: set[bytes] = set()
        for segment in sorted(self._segments, key=attrgetter("is_hot", "last_use")):
            if excess <= 0:
                break
            excess -= segment.size_bytes
            removed.add(segment.low)
        self._keep([segment for segment in self._segments if segment.low not in removed])

    def _keep(self, segments: list[CachedSegment]) -> None:
        self._segments = segments
        self._lows = [segment.low for segment in segments]
        self.size_bytes = sum(segment.size_bytes for segment in segments)


def _is_before(key: bytes, end: bytes | None) -> bool:
    return end is None or key < end


def _without_value(kv: bytes) -> bytes:
    return field(keyvalue.without_value(kv))


def _passing(segment: CachedSegment, first: int, end: int, filters: list[tuple[int, int, int]]) -> Sequence[int]:
    """Return the indexes in [first, end) of the records that pass the filters of a `Ranking`, in ascending order."""
    places: Sequence[int] = range(first, end)
    for tag, lowest, highest in filters:
        if not places:
            break
        least, greatest = segment.extremes(tag)
        if greatest < lowest or least > highest:
            return []
        if least < lowest or greatest > highest:
            numbers = segment.numbers(tag)
            places = [place for place in places if lowest <= numbers[place] <= highest]
    return places


def _best_of(
    segment: CachedSegment, places: Sequence[int], ranking: Ranking, passed: int
) -> list[tuple[int, CachedSegment, int]]:
    """Return the sort value, the segment and the index of the first `ranking.limit` records among `places`.

    A key's sort value is its position among the records that pass the filters, of which `passed` precede the segment.
    """
    limit, is_descending = ranking.limit, ranking.is_descending
    if ranking.tag == keyvalue.KEY_TAG:
        count = min(limit, len(places))
        first = len(places) - count if is_descending else 0
        return [(passed + position, segment, places[position]) for position in range(first, first + count)]
    numbers = segment.numbers(ranking.tag)
    if limit == 1 and len(places) == segment.count:
        least, greatest = segment.extremes(ranking.tag)
        value = greatest if is_descending else least
        return [(value, segment, numbers.index(value))]
    ordered = sorted(places, key=numbers.__getitem__, reverse=is_descending)
    return [(numbers[place], segment, place) for place in ordered[:limit]]
