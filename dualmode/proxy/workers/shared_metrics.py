"""The metrics of all workers, exchanged through shared memory so that any worker can answer a scrape."""

from __future__ import annotations

import mmap
import struct
import zlib
from collections.abc import Mapping
from typing import Final

#: Several times the size of a page with `--metrics extensive` and every method in use. Unused memory is not allocated.
_SLOT_BYTES: Final = 4 * 1024 * 1024
#: The length and the CRC-32 of a page.
_HEADER: Final = struct.Struct("II")


class SharedMetrics:
    """One slot per worker, holding its latest page in the Prometheus text format. Create it before forking.

    There is no lock, because a worker could be killed while holding it. Readers detect a partial write by its checksum.
    """

    def __init__(self, workers: int) -> None:
        self.workers = workers
        self._memory = mmap.mmap(-1, workers * _SLOT_BYTES)

    def write(self, index: int, page: bytes) -> None:
        """Replace the page of worker `index`."""
        record = _HEADER.pack(len(page), zlib.crc32(page)) + page
        assert len(record) <= _SLOT_BYTES, "the number of series is bounded"
        self._memory[index * _SLOT_BYTES : index * _SLOT_BYTES + len(record)] = record

    def read(self, index: int) -> bytes | None:
        """Return the page of worker `index`, or None if it is being written."""
        size_bytes, checksum = _HEADER.unpack_from(self._memory, index * _SLOT_BYTES)
        start = index * _SLOT_BYTES + _HEADER.size
        page = self._memory[start : start + min(size_bytes, _SLOT_BYTES)]
        return page if zlib.crc32(page) == checksum else None


def combine(pages: Mapping[int, bytes]) -> bytes:
    """Merge the pages of several workers, keyed by index, into one in which every sample has a `worker` label.

    Samples are not added up: a sum would be wrong for most gauges, and would hide a counter reset from `rate()`.
    """
    comments: dict[bytes, dict[bytes, None]] = {}
    samples: dict[bytes, list[bytes]] = {}
    for index, page in pages.items():
        family = b""
        for line in page.splitlines():
            if line.startswith(b"#"):
                family = line.split(b" ", 3)[2]
                comments.setdefault(family, {})[line] = None
            elif line:
                samples.setdefault(family, []).append(_labelled(line, index))
    return b"".join(line + b"\n" for family, lines in comments.items() for line in (*lines, *samples.get(family, ())))


def _labelled(sample: bytes, index: int) -> bytes:
    series, _, value = sample.rpartition(b" ")
    start = series[:-1] + b"," if series.endswith(b"}") else series + b"{"
    return b'%bworker="%d"} %b' % (start, index, value)
