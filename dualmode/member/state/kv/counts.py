"""Counting the keys of an interval, at the current or an older revision, without scanning it for every page.

Every RangeResponse has the total count, so a page of 500 keys out of 1,000,000 would otherwise scan them all.

- `KeyBlocks` knows the current number of keys in blocks of adjacent keys.
- `KeyCountDeltas` corrects that for a recent revision, from the keys created and deleted since.
- `HistoryCount` counts an older revision from the history rows.
- `Counts` combines them, and caches the remaining count at the end of each page for the next page.

Anything unknown is counted in steps, so that other requests are served in between.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain
from operator import itemgetter
from typing import Final, Protocol

from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.history import HistoryWalk
from dualmode.storage.mvcc.interval import FROM_KEY, interval
from dualmode.storage.view import View

#: How long an incremental count runs before it yields to the event loop.
COUNT_STEP_SECONDS: Final = 0.002
#: Unknown blocks that a request may count inline, since most intervals are short.
COUNT_STEPS_AT_ONCE: Final = 4
#: Cached keys of blocks in which an interval started or ended. Each costs 80 bytes plus its length.
COUNTED_KEYS_KEPT: Final = 32_768
#: The size of a block that has not been counted.
_UNKNOWN: Final = -1


class KeyScanner(Protocol):
    """The part of the store that `KeyBlocks` uses."""

    def count_page(self, key: bytes, range_end: bytes, limit: int) -> tuple[int, bytes | None]: ...

    def keys(self, key: bytes, range_end: bytes) -> list[bytes]: ...


class KeyBlocks:
    """A partition of the key space into blocks of about `block_keys` keys whose sizes are known.

    A count is a lookup at each end of the interval plus a sum. Blocks are created on demand, so start-up reads nothing,
    and one that grows too large is split at the next count. They may only be used between apply batches.
    """

    def __init__(self, store: KeyScanner, block_keys: int, most_kept: int = COUNTED_KEYS_KEPT) -> None:
        self._store = store
        self._block_keys = block_keys
        self._most_kept = most_kept
        #: The lower bound of each block, which ends where the next one starts. Keys are never empty.
        self._lows: list[bytes] = [b"\0"]
        self._numbers: list[int] = [_UNKNOWN]
        #: The keys of blocks in which an interval started or ended, by lower bound, and how many have been loaded.
        self._keys: dict[bytes, list[bytes]] = {}
        self._kept = 0
        #: How often an unknown block has been counted.
        self.counted = 0

    def copy(self) -> KeyBlocks:
        """Return an independent copy."""
        other = KeyBlocks(self._store, self._block_keys, self._most_kept)
        other._lows, other._numbers = list(self._lows), list(self._numbers)
        other._keys, other._kept = {low: list(keys) for low, keys in self._keys.items()}, self._kept
        other.counted = self.counted
        return other

    def forget(self) -> None:
        """Discard all blocks, because the store's contents have changed in an unknown way."""
        self._lows, self._numbers = [b"\0"], [_UNKNOWN]
        self._forget_keys()

    def _forget_keys(self) -> None:
        self._keys, self._kept = {}, 0

    def add(self, key: bytes, difference: int) -> None:
        """Record that `key` was created (`difference` 1) or deleted (-1)."""
        numbers = self._numbers
        place = bisect_right(self._lows, key) - 1
        number = numbers[place]
        if number == _UNKNOWN:
            return
        number += difference
        low = self._lows[place]
        keys = self._keys.get(low)
        if keys is not None:
            if number > 2 * self._block_keys:
                del self._keys[low]
            elif difference > 0:
                insort(keys, key)
            else:
                del keys[bisect_left(keys, key)]
        numbers[place] = number if number <= 2 * self._block_keys else _UNKNOWN
        if difference < 0 and number <= self._block_keys // 4 and place:
            self._join(place)

    def _join(self, place: int) -> None:
        """Merge a block into its predecessor if that is small too."""
        numbers = self._numbers
        if _UNKNOWN != numbers[place - 1] <= self._block_keys // 2:
            numbers[place - 1] += numbers[place]
            self._keys.pop(self._lows[place - 1], None)
            self._keys.pop(self._lows[place], None)
            del numbers[place], self._lows[place]

    def count(self, low: bytes, high: bytes | None, most_walks: int) -> tuple[int, bytes | None]:
        """Count the keys in [low, high), scanning at most `most_walks` unknown blocks.

        Returns the count so far and the key at which to resume, or None if the count is complete.
        """
        lows, numbers = self._lows, self._numbers
        total = 0
        position: bytes | None = low
        place = bisect_right(lows, low) - 1
        while position is not None and (high is None or position < high):
            next_low = lows[place + 1] if place + 1 < len(lows) else None
            is_whole = high is None or (next_low is not None and next_low <= high)
            end = next_low if is_whole else high
            if numbers[place] == _UNKNOWN:
                if not most_walks:
                    return total, position
                most_walks -= 1
                number, rest = self._walk(position, next_low)
                if rest is not None or position == lows[place] or number >= self._block_keys // 4:
                    place = self._keep(place, position, number, rest)
                    continue  # the block's size is known now
                if not is_whole:
                    number, _ = self._walk(position, high)
            elif is_whole and position == lows[place]:
                number = numbers[place]
            else:
                number = self._count_within(place, position, end)
            total, position = total + number, end
            place += 1
            if position is not None:
                known = self._known_until(place, high)
                if known > place:
                    total += sum(numbers[place:known])
                    position = lows[known] if known < len(lows) else None
                    place = known
        return total, None

    def _count_within(self, place: int, low: bytes, high: bytes | None) -> int:
        """Return the number of keys in [low, high), which is part of one known block."""
        begin = self._lows[place]
        keys = self._keys.get(begin)
        if keys is None:
            if self._kept > self._most_kept:
                self._forget_keys()
            next_low = self._lows[place + 1] if place + 1 < len(self._lows) else FROM_KEY
            keys = self._keys[begin] = self._store.keys(begin, next_low)
            self._kept += len(keys)
        return (len(keys) if high is None else bisect_left(keys, high)) - bisect_left(keys, low)

    def _known_until(self, place: int, high: bytes | None) -> int:
        """Return the index of the first block from `place` on that is unknown or extends beyond `high`."""
        end = len(self._lows) if high is None else max(bisect_right(self._lows, high) - 1, place)
        try:
            return self._numbers.index(_UNKNOWN, place, end)
        except ValueError:
            return end

    def _walk(self, low: bytes, high: bytes | None) -> tuple[int, bytes | None]:
        """Count at most one block's worth of keys in [low, high). Return the count and where the remainder starts."""
        number, rest = self._store.count_page(low, FROM_KEY if high is None else high, self._block_keys)
        return number, None if rest == high else rest

    def _keep(self, place: int, low: bytes, number: int, rest: bytes | None) -> int:
        """Record that an unknown block has `number` keys from `low` up to `rest` or its end.

        Returns the index of the block that now starts at `low`.
        """
        lows, numbers = self._lows, self._numbers
        self.counted += 1
        if low == lows[place]:
            numbers[place] = number
        else:
            place += 1
            lows.insert(place, low)
            numbers.insert(place, number)
        if rest is not None:
            lows.insert(place + 1, rest)
            numbers.insert(place + 1, _UNKNOWN)
        return place


#: Deltas per short block. Scanning them one by one takes 20 µs.
SHORT_BLOCK_DELTAS: Final = 512
#: Short blocks per long block. Merging them takes 1 to 2 ms.
LONG_BLOCK_PARTS: Final = 16
#: Keys that are longer than this on average count as proportionally more deltas.
_DELTA_KEY_BYTES: Final = 64

_Delta = tuple[int, bytes, int]
_key_of: Final = itemgetter(1)


class _Block:
    """The deltas of consecutive revisions, sorted by key, with prefix sums."""

    __slots__ = ("_differences", "_keys", "_parts", "_revisions", "_sums", "first", "last", "weight")

    def __init__(self, first: int, last: int, deltas: list[_Delta], parts: Sequence[_Block] = ()) -> None:
        #: The oldest and the newest revision in the block.
        self.first, self.last = first, last
        deltas.sort(key=_key_of)
        self._keys = [key for _, key, _ in deltas]
        self._revisions = array("q", [revision for revision, _, _ in deltas])
        self._differences = array("b", [difference for _, _, difference in deltas])
        self._sums = array("i", accumulate(self._differences, initial=0))
        self._parts = parts
        #: The number of deltas that the block counts as.
        self.weight = max(len(deltas), sum(map(len, self._keys)) // _DELTA_KEY_BYTES)

    @classmethod
    def joined(cls, parts: Sequence[_Block]) -> _Block:
        """Return a long block made of consecutive short ones."""
        return cls(parts[0].first, parts[-1].last, list(chain.from_iterable(part.deltas() for part in parts)), parts)

    def deltas(self) -> zip[_Delta]:
        """Return all deltas in key order."""
        return zip(self._revisions, self._keys, self._differences, strict=True)

    def since(self, revision: int, low: bytes, high: bytes | None) -> int:
        """Return the net number of keys that this block adds to [low, high) after `revision`."""
        if revision >= self.last:
            return 0
        if revision >= self.first and self._parts:
            return sum([part.since(revision, low, high) for part in self._parts])
        start = bisect_left(self._keys, low)
        end = len(self._keys) if high is None else bisect_left(self._keys, high, start)
        if revision < self.first:
            return self._sums[end] - self._sums[start]
        pairs = zip(self._revisions[start:end], self._differences[start:end], strict=True)
        return sum([difference for changed_at, difference in pairs if changed_at > revision])


class KeyCountDeltas:
    """The key creations and deletions after revision `start`: about `maximum` of them, or fewer of long keys.

    A block that lies entirely after the requested revision needs only two lookups. A long block keeps its short blocks,
    so at most one short block is ever scanned.
    """

    def __init__(self, start: int, maximum: int) -> None:
        self.start = start
        self._most = maximum
        self._short_deltas = min(SHORT_BLOCK_DELTAS, maximum // 2 + 1)
        #: Oldest first: long blocks, short blocks, and deltas that are not in a block yet.
        self._long: deque[_Block] = deque()
        self._short: deque[_Block] = deque()
        self._newest: list[_Delta] = []

    def forget(self, revision: int) -> None:
        """Discard all deltas and restart at `revision`."""
        self.start = revision
        self._long.clear()
        self._short.clear()
        self._newest = []

    def forget_compacted(self, compacted: int) -> None:
        """Discard the deltas that only compacted revisions would need."""
        if compacted <= self.start:
            return
        self.start = compacted
        for blocks in (self._long, self._short):
            while blocks and blocks[0].last <= compacted:
                blocks.popleft()
        self._newest = [delta for delta in self._newest if delta[0] > compacted]

    def add(self, revision: int, key: bytes, difference: int) -> None:
        """Record that a key was created (`difference` 1) or deleted (-1). Revisions must not decrease."""
        self._newest.append((revision, key, difference))
        if len(self._newest) >= self._short_deltas:
            self._short.append(_Block(self._newest[0][0], revision, self._newest))
            self._newest = []
            if len(self._short) == LONG_BLOCK_PARTS:
                self._long.append(_Block.joined(tuple(self._short)))
                self._short.clear()
            while sum([block.weight for block in (*self._long, *self._short)]) > self._most:
                self.start = (self._long or self._short).popleft().last

    def since(self, revision: int, low: bytes, high: bytes | None) -> int:
        """Return how many more keys [low, high) has now than at `revision`, which must not be below `start`."""
        newest = [
            difference
            for changed_at, key, difference in self._newest
            if changed_at > revision and low <= key and (high is None or key < high)
        ]
        return sum(newest) + sum([block.since(revision, low, high) for block in (*self._long, *self._short)])


#: History rows scanned per step: 1 to 2 ms of work.
HISTORY_COUNT_STEP_ROWS: Final = 2048


class HistoryCount:
    """An incremental count of an interval at an older revision, from the history rows.

    `view` must have been opened before that revision was compacted. It is closed when the count is complete, or by
    `close`.
    """

    def __init__(self, view: View, key: bytes, range_end: bytes, revision: int, step_rows: int) -> None:
        self.page = (key, range_end, revision)  # what is being counted
        self.total = 0
        self._view = view
        self._walk = HistoryWalk(view, *interval(key, range_end), revision)
        self._step_rows = step_rows

    def step(self) -> bool:
        """Scan some rows and return whether `total` is final."""
        self.total += len(self._walk.step(self._step_rows))
        if self._walk.is_done:
            self.close()
        return self._walk.is_done

    def close(self) -> None:
        """Release the view, which keeps old data in memory and on disk."""
        self._view.close()


#: Cached counts of the keys that remain after a page. Each takes about 200 bytes.
CACHED_PAGE_COUNTS: Final = 1024
#: Deltas kept for counts at older revisions, in 15 to 20 MB. A key longer than `COUNTED_KEY_BYTES` resets them.
MAX_KEY_COUNT_DELTAS: Final = 131_072
COUNTED_KEY_BYTES: Final = 1024
#: A revision with more changes also resets them, so that one deletion cannot take all that memory at once.
MAX_REVISION_DELTAS: Final = 4096
#: Keys counted per step, which is also the size of a block. A step takes 50 µs for small values, and 3 ms for uncached
#: values of 4 KiB.
COUNT_STEP_KEYS: Final = 256


class CountedView(Protocol):
    """The part of the store that any count uses."""

    revision: int

    def count(self, key: bytes, range_end: bytes, revision: int) -> int: ...


class CountedStore(CountedView, KeyScanner, Protocol):
    """The part of the store that `Counts` uses."""

    @property
    def compacted(self) -> int: ...

    def view_at(self, revision: int) -> View: ...


class Counting(Protocol):
    """A strategy for counting the keys of a range. Revision 0 is the current one."""

    def total(self, view: CountedView, key: bytes, range_end: bytes, revision: int) -> int:
        """Return the number of keys in the interval.

        Raises what `view.count` raises, or `CountIncompleteError` if the count must be finished incrementally.
        """

    def note_page(self, key: bytes, range_end: bytes, revision: int, total: int) -> None:
        """Record that a page ended before `key` and that `total` keys remain from there."""


@dataclass(frozen=True, slots=True)
class CountBounds:
    """Cache sizes and step sizes for counting."""

    pages: int = CACHED_PAGE_COUNTS
    deltas: int = MAX_KEY_COUNT_DELTAS
    revision_deltas: int = MAX_REVISION_DELTAS
    past_rows: int = HISTORY_COUNT_STEP_ROWS
    step_keys: int = COUNT_STEP_KEYS
    #: How long an incremental count runs before it yields to the event loop.
    step_seconds: float = COUNT_STEP_SECONDS


_DEFAULT_BOUNDS: Final = CountBounds()


class CountIncompleteError(Exception):
    """A count needs more steps. Finish it with `member.kv.key_count.finish_count`, then repeat the query."""

    def __init__(self, low: bytes, high: bytes | None, past: HistoryCount | None = None) -> None:
        super().__init__("the keys of an interval are being counted")
        #: The interval that `Counts.advance` still has to count.
        self.low = low
        self.high = high
        #: Set if the count is of an older revision.
        self.past = past


class Counts:
    """The key counts of one store. It must receive every change, and may only be used between apply batches."""

    def __init__(self, store: CountedStore, bounds: CountBounds = _DEFAULT_BOUNDS) -> None:
        self._store = store
        self.bounds = bounds
        self._blocks = KeyBlocks(store, bounds.step_keys)
        self._pages: OrderedDict[tuple[bytes, bytes, int], int] = OrderedDict()
        self._deltas = KeyCountDeltas(store.revision, bounds.deltas)
        #: The net number of keys created, and how often the counts have been reset.
        self.growth = 0
        self.stores = 0
        #: How often counted blocks have been discarded, which sets back the counts in progress.
        self.setbacks = 0
        #: The blocks as they will be once the staged revision is published, and the net number of keys that it creates.
        self._staged_blocks: KeyBlocks | None = None
        self._staged_growth = 0
        self._staged_changes = 0

    def on_change(self, commits: Iterable[Commit] | None) -> None:
        """Record the commits of an apply batch. None means that the changes are unknown, and resets the counts."""
        if commits is None:
            self.stores += 1
            self.setbacks += 1
            self._staged_blocks, self._staged_growth = None, 0
            self._pages.clear()
            self._blocks.forget()
            self._deltas.forget(self._store.revision)
            return
        self.growth += self._add(commits, self._blocks)

    def on_staged(self, page: Commit) -> None:
        """Record a page of the staged revision in a copy of the blocks."""
        blocks = self._staged_blocks
        if blocks is None:
            blocks = self._staged_blocks = self._blocks.copy()
            self._staged_changes = 0
        self._staged_changes += len(page.changes)
        if self._staged_changes > self.bounds.revision_deltas:
            self._deltas.forget(page.revision)
        self._staged_growth += self._add([page], blocks)

    def on_published(self) -> None:
        """Switch to the blocks of the staged revision. Blocks that were counted since its first page are lost."""
        blocks = self._staged_blocks
        assert blocks is not None, "a revision has at least one page"
        if blocks.counted != self._blocks.counted:
            self.setbacks += 1
        self.growth += self._staged_growth
        self._blocks, self._staged_blocks, self._staged_growth = blocks, None, 0

    def _add(self, commits: Iterable[Commit], blocks: KeyBlocks) -> int:
        """Record creations and deletions in `blocks` and in the deltas, and return the net number of keys created."""
        deltas, growth = self._deltas, 0
        deltas.forget_compacted(self._store.compacted)
        for commit in commits:
            for change in commit.changes:
                if change.is_delete:
                    difference = -1
                elif change.previous is None:
                    difference = 1
                else:
                    continue
                growth += difference
                blocks.add(change.key, difference)
                if len(change.key) > COUNTED_KEY_BYTES:
                    deltas.forget(commit.revision)
                elif commit.revision > deltas.start:
                    deltas.add(commit.revision, change.key, difference)
        return growth

    def total(self, view: CountedView, key: bytes, range_end: bytes, revision: int) -> int:
        if not range_end:
            return view.count(key, range_end, revision)
        is_past = 0 < revision != view.revision
        if is_past:
            known = self._pages.get((key, range_end, revision))
            if known is not None and revision >= self._store.compacted:
                return known
            if not max(self._deltas.start, self._store.compacted) <= revision < view.revision:
                return self._count_past(key, range_end, revision)
        low, high = interval(key, range_end)
        number, rest = self._blocks.count(low, high, COUNT_STEPS_AT_ONCE)
        if rest is not None:
            raise CountIncompleteError(rest, high)
        if not is_past:
            return number
        if self._staged_blocks is not None:  # The deltas include the staged pages, and the blocks do not.
            number += self._deltas.since(view.revision, low, high)
        return number - self._deltas.since(revision, low, high)

    def _count_past(self, key: bytes, range_end: bytes, revision: int) -> int:
        past = HistoryCount(self._store.view_at(revision), key, range_end, revision, self.bounds.past_rows)
        if not past.step():
            raise CountIncompleteError(*interval(key, range_end), past)
        return past.total

    def advance(self, pending: CountIncompleteError) -> bool:
        """Do one step of an incomplete count and return whether it is finished."""
        if pending.past is not None:
            if not pending.past.step():
                return False
            self.note_page(*pending.past.page, pending.past.total)
            return True
        rest = self._blocks.count(pending.low, pending.high, 1)[1]
        if rest is None:
            return True
        pending.low = rest
        return False

    def note_page(self, key: bytes, range_end: bytes, revision: int, total: int) -> None:
        self._pages[key, range_end, revision] = total
        if len(self._pages) > self.bounds.pages:
            self._pages.popitem(last=False)

    def page_noter(self, range_end: bytes, revision: int, total: int) -> Callable[[bytes], None]:
        """Return `note_page` for a key that is not known yet. It does nothing once the store has been replaced."""
        stores = self.stores

        def note(key: bytes) -> None:
            if stores == self.stores:
                self.note_page(key, range_end, revision, total)

        return note
