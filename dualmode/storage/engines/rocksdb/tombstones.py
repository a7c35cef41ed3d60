"""An estimate of the work that scans spend on deleted rows in the main family's memtable.

RocksDB deletes a row by writing a tombstone. A scan steps over each tombstone in its interval until a flush lets
RocksDB compact them away, so a queue or a lock gets slower with every key that has passed through it. The binding does
not report those steps. They are estimated here from a sample of the deleted rows, for `memtable_flushing.py`.

A flush alone would not remove them cheaply. RocksDB drops a tombstone only in the last level, and each new file spans
nearly all rows, so getting there rewrites the store. Each long run of tombstones is therefore first covered with one
range deletion, and the live rows inside it, such as a queue's failed jobs, are put again in the same batch. The flush
then omits the run's tombstones, and its small file can wait for others.

The estimate only decides when to flush and where to look for runs. No result of a read depends on it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final
from zlib import crc32

from dualmode.storage.engines.interface import Row

#: A table file is compacted early if half of this many adjacent rows are tombstones.
STORE_DELETION_WINDOW_ROWS: Final = 1024
#: The number of deleted rows that one sampled row stands for.
_SAMPLE_ROWS: Final = 31
#: The sampled rows in the shortest run that is worth a range deletion, and the most places at which to look for runs.
_RUN_SAMPLES: Final = 8
_MAX_PROBES: Final = 64
#: A run ends where this many live rows have no sampled row between them.
_RUN_ENDING_ROWS: Final = 64
#: The search occupies the event loop, so it reads only this much. Each live row counts with a fixed cost and its size.
_SEARCH_BYTES: Final = 8 * 1024 * 1024
_ROW_COST_BYTES: Final = 1024

#: The bounds of an interval [low, high), and all live rows in it.
Run = tuple[bytes, bytes, list[Row]]


def is_sampled(row: bytes) -> bool:
    """Return whether the deletion of `row` belongs to the sample. That depends on the row alone."""
    return crc32(row) % _SAMPLE_ROWS == 0


class Tombstones:
    """The deletions since the last flush. Other threads may note scans or clear it; a race only blurs the estimate."""

    def __init__(self) -> None:
        #: Sorted row keys.
        self._sample: list[bytes] = []
        #: The number of tombstones that scans have stepped over.
        self.steps = 0

    def note_deletions(self, sampled_rows: list[bytes]) -> None:
        """Add deleted rows for which `is_sampled` holds. Each counts once, because a scan seeks past its versions."""
        sample = self._sample
        for row in sampled_rows:
            place = bisect_left(sample, row)
            if place == len(sample) or sample[place] != row:
                sample.insert(place, row)

    def note_range_deletion(self, low: bytes, count: int) -> None:
        """Add `count` rows from `low` on that were deleted as a range. Scans step over those in the same memtable."""
        sample = self._sample
        place = bisect_left(sample, low)
        sample[place:place] = [low] * (count // _SAMPLE_ROWS)

    def note_scan(self, low: bytes, high: bytes) -> None:
        """Count the steps of a scan of [low, high), unless they are so few that RocksDB would not compact them."""
        sample = self._sample
        if len(sample) * _SAMPLE_ROWS < STORE_DELETION_WINDOW_ROWS:
            return
        steps = (bisect_left(sample, high) - bisect_left(sample, low)) * _SAMPLE_ROWS
        if steps >= STORE_DELETION_WINDOW_ROWS:
            self.steps += steps

    def runs(self, rows_from: Callable[[bytes], Iterator[Row]]) -> list[Run]:
        """Return the intervals in which most rows are deleted. `rows_from` is `Database.rows_from`."""
        sample, place, left_bytes = self._sample, 0, _SEARCH_BYTES
        stride = max(_RUN_SAMPLES, len(sample) // _MAX_PROBES)
        found: list[Run] = []
        while place < len(sample) and left_bytes > 0:
            rows: list[Row] = []
            end, count = place, 0  # The run has the samples before `end`, and ends at `rows[count]`.
            for row in rows_from(sample[place]):
                passed = bisect_left(sample, row[0])
                if passed > end:
                    end, count = passed, len(rows)
                rows.append(row)
                left_bytes -= _ROW_COST_BYTES + len(row[0]) + len(row[1])
                if len(rows) - count > _RUN_ENDING_ROWS or left_bytes <= 0:
                    break
            if end - place >= _RUN_SAMPLES:
                found.append((min(sample[place], rows[0][0]), rows[count][0], rows[:count]))
            place = end if end - place >= _RUN_SAMPLES else place + stride
        return found

    def clear(self) -> None:
        """Forget everything, because the memtable is being flushed."""
        self._sample = []
        self.steps = 0
