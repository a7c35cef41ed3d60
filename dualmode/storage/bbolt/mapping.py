"""Read a memory-mapped file without keeping its pages resident, which would make the process as large as the file.

`pread` would not map anything, but it releases the GIL, which a thread in a busy member is slow to get back.
"""

from __future__ import annotations

import mmap
from contextlib import suppress
from typing import Final

#: The most that Linux maps for one page fault, however few bytes are read: a huge page.
_REGION_BYTES: Final = 2 << 20
_RESIDENT_REGIONS: Final = 2
#: The kernel also maps up to this much around a fault, which reaches into the next region if the mapping is unaligned.
_FAULT_AROUND_BYTES: Final = 64 << 10


class BoundedMapping:
    """A memory map of which only the regions read last stay resident. The others remain in the page cache."""

    def __init__(self, data: mmap.mmap) -> None:
        self._data = data
        #: The numbers of the resident regions, oldest first.
        self._resident: list[int] = []

    def __len__(self) -> int:
        return len(self._data)

    def __getitem__(self, span: slice, /) -> bytes:
        """Return a copy of `span`, whose bounds must not be negative."""
        found = self._data[span]
        start = span.start or 0
        first, last = start // _REGION_BYTES, (start + len(found) - 1) // _REGION_BYTES
        if found and (first != last or first not in self._resident):
            self._resident += [region for region in range(first, last + 1) if region not in self._resident]
            while len(self._resident) > _RESIDENT_REGIONS:
                begin = max(0, self._resident.pop(0) * _REGION_BYTES - _FAULT_AROUND_BYTES)
                with suppress(OSError):  # If a sandbox refuses this, the kernel evicts the pages when it needs to.
                    self._data.madvise(mmap.MADV_DONTNEED, begin, _REGION_BYTES + 2 * _FAULT_AROUND_BYTES)
        return found
