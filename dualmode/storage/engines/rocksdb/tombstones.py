"""An estimate of the work that scans spend on deleted rows in the main family's memtable.

RocksDB deletes a row by writing a tombstone. A scan steps over each tombstone in its interval until a flush lets
RocksDB compact them away, so a queue or a lock gets slower with every key that has passed through it. The binding does
not report those steps. They are estimated here from a sample of the deleted rows, for `memtable_flushing.py`.

A flush alone would not remove them cheaply. RocksDB drops a tombstone only in the last level, and each new file spans
nearly all rows, so getting there rewrites the store. Each long run of tombstones is therefore first covered with one
range deletion. The flush then omits the whole run, and its small file can wait for others.

The estimate only decides when to flush and where to look for runs. No result of a read depends on it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Final
from zlib import crc32

#: A table file is compacted early if half of this many adjacent rows are tombstones.
STORE_DELETION_WINDOW_ROWS: Final = 1024
#: The number of deleted rows that one sampled row stands for.
_SAMPLE_ROWS: Final = 31
#: The sampled rows in the shortest run that is worth a range deletion, and the most places at which to look for runs.
_RUN_SAMPLES: Final = 8
_MAX_PROBES: Final = 64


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

    def runs(self, gap_around: Callable[[bytes], tuple[bytes, bytes] | None]) -> list[tuple[bytes, bytes]]:
        """Return the intervals from `gap_around` (see `Database.gap_around`) that hold many deleted rows."""
        sample, place = self._sample, 0
        stride = max(_RUN_SAMPLES, len(sample) // _MAX_PROBES)
        found: list[tuple[bytes, bytes]] = []
        while place < len(sample):
            gap = gap_around(sample[place])
            if gap is None:
                break
            end = bisect_left(sample, gap[1])
            if end - bisect_left(sample, gap[0]) >= _RUN_SAMPLES:
                found.append(gap)
            place = max(end, place + stride)
        return found

    def clear(self) -> None:
        """Forget everything, because the memtable is being flushed."""
        self._sample = []
        self.steps = 0
