"""Decides: how many keys an interval has, now or at an older revision, without counting all of them for every page.

Every answer to a Range tells how many keys there are in all, so a page of 500 keys out of a million would cost a walk
over the million. How many there are now is told by blocks of cache (`key_blocks.py`). An older revision differs by
the keys that were created and deleted since (`deltas.py`); one far behind is counted from its history. And where a page
ended, it is remembered how many were left: the next page of that revision begins there.

What is not known is counted in steps, and whoever asks waits between them: everybody else gets the loop.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain
from operator import itemgetter
from typing import Final, Protocol

from dualmode.storage.mvcc import history
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.interval import FROM_KEY, interval
from dualmode.storage.view import View

#: How long an incremental count runs before it yields to the event loop.
COUNT_STEP_SECONDS: Final = 0.002
#: Unknown blocks that a request may count inline, since most intervals are short.
COUNT_STEPS_AT_ONCE: Final = 4
#: Cached keys of blocks in which an interval started or ended. Each costs 80 bytes plus its length.
COUNTED_KEYS_KEPT: Final = 32_768
#: The number of a block that nobody has counted.
_UNKNOWN: Final = -1


class KeyScanner(Protocol):
    """What is needed of the store."""

    def count_some(self, key: bytes, range_end: bytes, limit: int) -> tuple[int, bytes | None]: ...

    def keys(self, key: bytes, range_end: bytes) -> list[bytes]: ...


class KeyBlocks:
    """Every key that can be is in one block. One is made of `block_keys` keys. Asked between passes only."""

    def __init__(self, store: KeyScanner, block_keys: int, most_kept: int = COUNTED_KEYS_KEPT) -> None:
        self._store = store
        self._block_keys = block_keys
        self._most_kept = most_kept
        #: Where each block begins; it ends where the next one does. No key is empty.
        self._lows: list[bytes] = [b"\0"]
        self._numbers: list[int] = [_UNKNOWN]
        #: The keys themselves of blocks in which an interval began or ended, by where these begin; how many were read.
        self._keys: dict[bytes, list[bytes]] = {}
        self._kept = 0

    def forget(self) -> None:
        """The store may be any other one."""
        self._lows, self._numbers = [b"\0"], [_UNKNOWN]
        self._forget_keys()

    def _forget_keys(self) -> None:
        self._keys, self._kept = {}, 0

    def add(self, key: bytes, difference: int) -> None:
        """`key` was created (1) or deleted (-1)."""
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
        """Makes one block of this and the former, if that is a short one."""
        numbers = self._numbers
        if _UNKNOWN != numbers[place - 1] <= self._block_keys // 2:
            numbers[place - 1] += numbers[place]
            self._keys.pop(self._lows[place - 1], None)
            self._keys.pop(self._lows[place], None)
            del numbers[place], self._lows[place]

    def count(self, low: bytes, high: bytes | None, most_walks: int) -> tuple[int, bytes | None]:
        """(how many keys there are from `low` on, where it is to go on: None when that is all of [low, high)).

        At most so many blocks are counted anew; what they have is remembered."""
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
                    continue  # it is known now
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
        """How many keys a known block has in [low, high), which is a part of it."""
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
        """The first block from this one on that is unknown or not wholly before `high`."""
        end = len(self._lows) if high is None else max(bisect_right(self._lows, high) - 1, place)
        try:
            return self._numbers.index(_UNKNOWN, place, end)
        except ValueError:
            return end

    def _walk(self, low: bytes, high: bytes | None) -> tuple[int, bytes | None]:
        """(how many keys there are in [low, high), no more than make a block; where others begin)."""
        number, rest = self._store.count_some(low, FROM_KEY if high is None else high, self._block_keys)
        return number, None if rest == high else rest

    def _keep(self, place: int, low: bytes, number: int, rest: bytes | None) -> int:
        """An unknown block has so many keys from `low` on, until `rest` or its end. Gives the place of the block that
        begins there now."""
        lows, numbers = self._lows, self._numbers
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


#: Looked at one by one, in 20 us.
SHORT_BLOCK_DELTAS: Final = 512
#: So many short ones are sorted together, in a millisecond or two.
LONG_BLOCK_PARTS: Final = 16

_Delta = tuple[int, bytes, int]
_key_of: Final = itemgetter(1)


class _Block:
    """KeyCountDeltas of neighbouring revisions, in the order of keys."""

    __slots__ = ("_differences", "_keys", "_parts", "_revisions", "_sums", "first", "last")

    def __init__(self, first: int, last: int, deltas: list[_Delta], parts: Sequence[_Block] = ()) -> None:
        #: The revisions of the oldest and the newest.
        self.first, self.last = first, last
        deltas.sort(key=_key_of)
        self._keys = [key for _, key, _ in deltas]
        self._revisions = array("q", [revision for revision, _, _ in deltas])
        self._differences = array("b", [difference for _, _, difference in deltas])
        self._sums = array("i", accumulate(self._differences, initial=0))
        self._parts = parts

    @classmethod
    def joined(cls, parts: Sequence[_Block]) -> _Block:
        """One of several that follow each other."""
        return cls(parts[0].first, parts[-1].last, list(chain.from_iterable(part.deltas() for part in parts)), parts)

    def __len__(self) -> int:
        return len(self._keys)

    def deltas(self) -> zip[_Delta]:
        """All of them, in the order of keys."""
        return zip(self._revisions, self._keys, self._differences, strict=True)

    def since(self, revision: int, low: bytes, high: bytes | None) -> int:
        """How many more keys [low, high) has got behind `revision`."""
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
    """Those behind the revision `start`: `most` of them, give or take a block; 100 bytes each and their keys."""

    def __init__(self, start: int, maximum: int) -> None:
        self.start = start
        self._most = maximum
        self._short_deltas = min(SHORT_BLOCK_DELTAS, maximum // 2 + 1)
        #: In order: long blocks, short ones, and what is in none yet.
        self._long: deque[_Block] = deque()
        self._short: deque[_Block] = deque()
        self._newest: list[_Delta] = []

    def forget(self, revision: int) -> None:
        """Nothing is known of what was up to this one."""
        self.start = revision
        self._long.clear()
        self._short.clear()
        self._newest = []

    def forget_compacted(self, compacted: int) -> None:
        """Nobody can ask for a revision before this one."""
        if compacted <= self.start:
            return
        self.start = compacted
        for blocks in (self._long, self._short):
            while blocks and blocks[0].last <= compacted:
                blocks.popleft()
        self._newest = [delta for delta in self._newest if delta[0] > compacted]

    def add(self, revision: int, key: bytes, difference: int) -> None:
        """A key was created (1) or deleted (-1); revisions come in order."""
        self._newest.append((revision, key, difference))
        if len(self._newest) >= self._short_deltas:
            self._short.append(_Block(self._newest[0][0], revision, self._newest))
            self._newest = []
            if len(self._short) == LONG_BLOCK_PARTS:
                self._long.append(_Block.joined(tuple(self._short)))
                self._short.clear()
            if sum(map(len, (*self._long, *self._short))) > self._most:
                self.start = (self._long or self._short).popleft().last

    def since(self, revision: int, low: bytes, high: bytes | None) -> int:
        """How many more keys there are in [low, high) now than were at `revision`, which is not before `start`."""
        newest = [
            difference
            for changed_at, key, difference in self._newest
            if changed_at > revision and low <= key and (high is None or key < high)
        ]
        return sum(newest) + sum([block.since(revision, low, high) for block in (*self._long, *self._short)])


#: History rows that are looked at in one step: a millisecond or two.
HISTORY_COUNT_STEP_ROWS: Final = 2048


class HistoryCount:
    """One such count. `view` is the store's, of a time at which the revision was not compacted; it is closed when all
    keys are counted."""

    def __init__(self, view: View, key: bytes, range_end: bytes, revision: int, step_rows: int) -> None:
        self.page = (key, range_end, revision)  #: what is counted
        self.total = 0
        self._view = view
        self._versions = history.versions_at(view, *interval(key, range_end), revision, step_rows)

    def step(self) -> bool:
        """Looks at some more rows; True when these were the last, and `total` is the number."""
        for version in self._versions:
            if version == history.PAUSE:
                return False
            self.total += 1
        self._view.close()
        return True


#: Pages that clients may go on from, and how many keys are left there: some 200 bytes each.
CACHED_PAGE_COUNTS: Final = 1024
#: Keys that were created or deleted lately, for counts at older revisions, in some 15 MB; after a longer key they begin
#: anew.
MAX_KEY_COUNT_DELTAS: Final = 131_072
COUNTED_KEY_BYTES: Final = 1024
#: Keys counted in one step, which make a block whose number is known: cold ones with values of 4 KiB take 3 ms, small
#: ones 50 us. So many steps are done at once, since most intervals are short; then others get the loop after the step
#: with which this time is over. Who counts again sums them up.
COUNT_STEP_KEYS: Final = 256


class CountedView(Protocol):
    """What counting needs of the store."""

    revision: int

    def count(self, key: bytes, range_end: bytes, revision: int) -> int: ...


class History(CountedView, KeyScanner, Protocol):
    """And what remembering needs (`storage.mvcc.Store`)."""

    @property
    def compacted(self) -> int: ...

    def view_at(self, revision: int) -> View: ...


class Counting(Protocol):
    """How a Range counts. Revision 0 is now."""

    def total(self, view: CountedView, key: bytes, range_end: bytes, revision: int) -> int:
        """How many keys the interval has. Raises as `view.count`, and `CountIncompleteError` where that can
        be waited for."""

    def note_page(self, key: bytes, range_end: bytes, revision: int, total: int) -> None:
        """A page ended before `key`; from there on are so many."""


@dataclass(frozen=True, slots=True)
class CountBounds:
    """How much is remembered, and counted at a time; the defaults are the program's own."""

    pages: int = CACHED_PAGE_COUNTS
    deltas: int = MAX_KEY_COUNT_DELTAS
    past_rows: int = HISTORY_COUNT_STEP_ROWS
    step_keys: int = COUNT_STEP_KEYS
    #: Who finishes a long count goes on for so long before others get the loop.
    step_seconds: float = COUNT_STEP_SECONDS


_DEFAULT_BOUNDS: Final = CountBounds()


class CountIncompleteError(Exception):
    """Counting has begun and takes longer: `finish_count` it, then ask again."""

    def __init__(self, low: bytes, high: bytes | None, past: HistoryCount | None = None) -> None:
        super().__init__("the keys of an interval are being counted")
        #: What is left of it, for `Counts.advance`.
        self.low = low
        self.high = high
        #: Of an older revision.
        self.past = past


class Counts:
    """The numbers of one store, which tells of its changes (`Store.on_change`). It is asked between passes only: then a
    revision is what it will always be."""

    def __init__(self, store: History, bounds: CountBounds = _DEFAULT_BOUNDS) -> None:
        self._store = store
        self.bounds = bounds
        self._blocks = KeyBlocks(store, bounds.step_keys)
        self._pages: OrderedDict[tuple[bytes, bytes, int], int] = OrderedDict()
        self._deltas = KeyCountDeltas(store.revision, bounds.deltas)
        #: Keys that were created less those that were deleted, and how often the store has become another one.
        self.growth = 0
        self.stores = 0

    def on_change(self, commits: Iterable[Commit] | None) -> None:
        """A pass has ended with these commits. None: the store may be any other one."""
        if commits is None:
            self.stores += 1
            self._pages.clear()
            self._blocks.forget()
            self._deltas.forget(self._store.revision)
            return
        deltas, add = self._deltas, self._blocks.add
        deltas.forget_compacted(self._store.compacted)
        for commit in commits:
            for change in commit.changes:
                if change.is_delete:
                    difference = -1
                elif change.previous is None:
                    difference = 1
                else:
                    continue
                self.growth += difference
                add(change.key, difference)
                deltas.add(commit.revision, change.key, difference)
                if len(change.key) > COUNTED_KEY_BYTES:
                    deltas.forget(self._store.revision)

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
        return number - self._deltas.since(revision, low, high) if is_past else number

    def _count_past(self, key: bytes, range_end: bytes, revision: int) -> int:
        past = HistoryCount(self._store.view_at(revision), key, range_end, revision, self.bounds.past_rows)
        if not past.step():
            raise CountIncompleteError(*interval(key, range_end), past)
        return past.total

    def advance(self, pending: CountIncompleteError) -> bool:
        """Counts some more keys; True when these were the last."""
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
