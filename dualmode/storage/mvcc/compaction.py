"""Decides: which rows a compaction removes, a few at a time, so that nobody waits for it.

Compacting at revision C caches, of every key, the newest version that is not newer than C; when that one is a deletion
it goes too, unless it was made at C itself (etcd 3.4.34, 3.5.16 and later keep it, so that a watch from C sees it).

The rows to walk are only those written since the last compaction: each of them makes the version of its key before it
unreachable, and that one is the last of its older versions still there, because whatever came before it went when it
was walked, or in an earlier compaction. Removals are written together with the place up to which they are complete:
after a crash the next step walks on from there.

Two things make a row cheap. The last version of each key that was walked is remembered (`survivors.py`), so that mostly
neither the history nor the record need be read to remove it. And where many neighbours go at once, a range is deleted:
a mark for each row would fill RocksDB's memory with marks, and each flush of them rewrites the files they are about.
A range has a price of its own, though: the first read after a new one costs a tenth of a microsecond for each of those
in RocksDB's memory, and a flush of them rewrites files too. So short runs go row by row; what several steps have found
is written together as long as it comes to ranges (`_Walked.marks`), which makes them few and long; and `wants_flush`
says when the memory holds too many of them all the same.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.backend import Backend
from dualmode.storage.batch import Batch
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.rows import State
from dualmode.storage.mvcc.survivors import UNKNOWN, Survivor, Survivors

#: And bytes of their records, which are read for the key that is in them.
COMPACTION_STEP_BYTES: Final = 1024 * 1024
#: Rows walked before what they remove is written at the latest: 2 to 3 MB of memory, and 2 ms to write.
COMPACTION_GATHERED_ROWS: Final = 10_000
#: And the bytes of their records, whose keys are held.
COMPACTION_GATHERED_BYTES: Final = 8 * 1024 * 1024
#: What a compaction fills_cache of the keys it has walked over.
COMPACTION_MEMORY_BYTES: Final = 8 * 1024 * 1024
#: From so many neighbours on a range is deleted, not a row each: it costs a read as much as they cost the writing.
COMPACTION_RANGE_ROWS: Final = 128
#: So many ranges make the first read after a new one 100 us slower; then RocksDB's memory goes into a file, and merging
#: that with what it deletes from writes tens of megabytes.
COMPACTION_RANGES_IN_MEMORY: Final = 1000

_ANY_SUB: Final = (1 << 64) - 1
#: The size of a record that was found by the history, which has its place only.
_UNMEASURED: Final = -1
#: Records that are read at a time to measure them: each may have the size of a request.
_MEASURED_ROWS: Final = 16


@dataclass(frozen=True, slots=True)
class CompactionBounds:
    """How much a compaction holds and does at a time; the defaults are the program's own."""

    #: Bytes of records walked in one step, and before what they remove is written.
    step_bytes: int = COMPACTION_STEP_BYTES
    gathered_bytes: int = COMPACTION_GATHERED_BYTES
    #: What is remembered of keys.
    memory_bytes: int = COMPACTION_MEMORY_BYTES
    #: So many neighbours are deleted as a range, and so many ranges may be in RocksDB's memory.
    range_rows: int = COMPACTION_RANGE_ROWS
    ranges_in_memory: int = COMPACTION_RANGES_IN_MEMORY


DEFAULT_BOUNDS: Final = CompactionBounds()


class _Walked:
    """What was walked since removals were last written, and what it makes unreachable."""

    def __init__(self, target: int, bounds: CompactionBounds) -> None:
        self._bounds = bounds
        self.target = target  #: the revision that is compacted
        self.rows: list[bytes] = []  #: revision rows, in order
        self.left: dict[bytes, Survivor | None] = {}  #: the version of each key that is left; None: it has none
        self.removed: dict[bytes, list[bytes]] = {}  #: revision rows that go, by key, oldest first
        self.removed_bytes = 0  #: of them, as the store counts them
        self.removed_count = 0
        self.unmeasured: list[bytes] = []  #: rows among them whose records are not in `removed_bytes` yet
        self.marks = 0  #: history rows among them that would go one by one
        self.walked_bytes = 0  #: of the records: more than their keys, which are what this holds

    def is_due(self, budget_rows: int) -> bool:
        """Whether it is to be written: as much as a step may do goes one by one, or it takes too much memory."""
        return (
            self.marks >= budget_rows
            or len(self.rows) >= COMPACTION_GATHERED_ROWS
            or self.walked_bytes >= self._bounds.gathered_bytes
        )

    def remove(self, key: bytes, version: Survivor) -> None:
        """This version goes."""
        row, record_bytes = version
        versions = self.removed.get(key)
        if versions is None:
            versions = self.removed[key] = []
        versions.append(row)
        self.removed_bytes += len(row) - 1 + rows.RECORD_OVERHEAD_BYTES
        if record_bytes == _UNMEASURED:
            self.unmeasured.append(row)
        else:
            self.removed_bytes += record_bytes
        self.removed_count += 1
        length = len(versions)
        if length < self._bounds.range_rows:
            self.marks += 1
        elif length == self._bounds.range_rows:
            self.marks -= length - 1  # from now on one range takes them all


class Compaction:
    """Belongs to one open store, which calls `step` until it says True. Remembers nothing that it cannot find again."""

    def __init__(self, backend: Backend, state: State, bounds: CompactionBounds = DEFAULT_BOUNDS) -> None:
        self._bounds = bounds
        self._backend = backend
        self._state = state
        self._survivors = Survivors(bounds.memory_bytes)
        #: Up to where the survivors are known; what is walked anew (the revision of the last compaction) is not.
        self._known_to = (0, 0)
        self._walked = _Walked(state.compacted, bounds)
        #: Deleted since the last flush that was reported of.
        self.ranges_in_memory = 0

    @property
    def wants_flush(self) -> bool:
        """Whether RocksDB's memory has so many deleted ranges that reads suffer."""
        return self.ranges_in_memory >= self._bounds.ranges_in_memory

    def flushed(self) -> None:
        """It was flushed."""
        self.ranges_in_memory = 0

    def step(self, budget_rows: int) -> bool:
        """Walks the next `budget_rows` revision rows (fewer, if they are large) and writes what that removes, unless
        it is better written with what the next steps remove; True when nothing is left to do. Raises `NoSpaceError`
        when the disk is full: what was walked goes with the next step."""
        state = self._state
        target = state.compacted
        if state.compaction_finished >= target:
            return True
        if self._known_to != (state.compaction_main, state.compaction_sub):
            self._survivors.forget_all()
        if self._walked.target != target:
            self._walked = _Walked(target, self._bounds)  # overtaken by a later compaction: walked again, for that one
        walked = self._walked
        is_end = self._walk(walked, budget_rows)
        if is_end or walked.is_due(budget_rows):
            self._write(walked, is_end)
            self._walked = _Walked(target, self._bounds)
        return is_end

    # --- What goes -------------------------------------------------------------------------------------------

    def _walk(self, walked: _Walked, budget_rows: int) -> bool:
        """True when nothing is left to walk."""
        state, target = self._state, walked.target
        passed, left = walked.rows, walked.left
        start = passed[-1] + b"\x00" if passed else rows.revision_row(state.compaction_main, state.compaction_sub)
        end = rows.revision_row(target, _ANY_SUB) + b"\xff"
        at_target = rows.revision_row(target, 0)
        budget_bytes = self._bounds.step_bytes
        for row, record in self._backend.scan(start, end):
            key = keyvalue.key_of(record)
            before = left[key] if key in left else self._before(key, row, record, row < at_target)
            if before is not None:
                walked.remove(key, before)
            version = Survivor(row, len(record))
            if len(row) > rows.PUT_REVISION_ROW_BYTES and row < at_target:
                walked.remove(key, version)
                left[key] = None
            else:
                left[key] = version
            passed.append(row)
            budget_rows -= 1
            budget_bytes -= len(record)
            if budget_rows <= 0 or budget_bytes <= 0:
                walked.walked_bytes += self._bounds.step_bytes - budget_bytes
                return False
        return True

    def _before(self, key: bytes, row: bytes, record: bytes, is_below_target: bool) -> Survivor | None:
        """The next older version of `key` that is still there."""
        known = self._survivors.get(key)
        if known is not UNKNOWN:
            return known
        main, sub, _ = rows.revision_of(row)
        if (is_below_target or sub == 0) and _creates(record):
            return None  # a deletion before it has been walked, and went
        start = rows.history_row(key, main, sub)
        for older, mark in self._backend.rows(start + b"\x00", prefix_end(start[:-16]), limit=1):
            _, main, sub = rows.history_of(older)
            return Survivor(rows.revision_row(main, sub) + mark, _UNMEASURED)
        return None

    # --- How it goes -----------------------------------------------------------------------------------------

    def _write(self, walked: _Walked, is_end: bool) -> None:
        """The removals, and the place that is reached by them."""
        batch = self._backend.new_batch()
        self._remove(batch, walked)
        after = State.decode(self._state.encode())
        after.record_bytes -= walked.removed_bytes + self._measure(walked.unmeasured)
        after.record_count -= walked.removed_count
        if is_end:
            # The next compaction begins at `target` again: a deletion made at `target` is due then.
            after.compaction_main, after.compaction_sub = walked.target, 0
            after.compaction_finished = walked.target
        else:
            main, sub, _ = rows.revision_of(walked.rows[-1])
            after.compaction_main, after.compaction_sub = main, sub + 1
        batch.put(rows.STATE, after.encode())
        self._backend.write(batch)
        self._state.take_compaction(after)
        if is_end:
            self._survivors.forget_all()
        else:
            self._survivors.remember(walked.left)
        self._known_to = (after.compaction_main, after.compaction_sub)

    def _measure(self, found: list[bytes]) -> int:
        """The bytes of these records."""
        size_bytes = 0
        for start in range(0, len(found), _MEASURED_ROWS):
            chunk = found[start : start + _MEASURED_ROWS]
            for row, record in zip(chunk, self._backend.get_many(chunk), strict=True):
                if record is None:
                    raise self._backend.report_corruption(
                        f"the record at revision {rows.revision_of(row)[0]} is missing"
                    )
                size_bytes += len(record)
        return size_bytes

    def _remove(self, batch: Batch, walked: _Walked) -> None:
        gone: set[bytes] = set()
        for key, versions in walked.removed.items():
            gone.update(versions)
            # All versions up to the newest of these go: nothing else lies between them.
            history = [rows.history_row(key, *rows.revision_of(row)[:2]) for row in self._ends_or_all(versions)]
            self._delete_run(batch, history, len(versions))
        for run in _runs(walked.rows, gone):
            self._delete_run(batch, run, len(run))
        for row in gone.difference(walked.rows):
            batch.delete(row)

    def _delete_run(self, batch: Batch, run: list[bytes], count: int) -> None:
        """`run` has all rows that go, or the first and the last of `count` neighbours."""
        if count >= self._bounds.range_rows:
            low, high = min(run[0], run[-1]), max(run[0], run[-1])
            batch.delete_range(low, high + b"\x00")
            self.ranges_in_memory += 1
            return
        for row in run:
            batch.delete(row)

    def _ends_or_all(self, versions: list[bytes]) -> list[bytes]:
        """Their rows; of so many that a range will be deleted, the first and the last."""
        if len(versions) >= self._bounds.range_rows:
            return [versions[0], versions[-1]]
        return versions


def _creates(record: bytes) -> bool:
    """Whether this KeyValue is the first version of its key. A deletion has none."""
    return keyvalue.number_of(record, keyvalue.VERSION_TAG) == 1


def _runs(walked: list[bytes], gone: set[bytes]) -> Iterator[list[bytes]]:
    """The rows of `walked` that are in `gone`, neighbours together."""
    for is_gone, run in groupby(walked, gone.__contains__):
        if is_gone:
            yield list(run)
