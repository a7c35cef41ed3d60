"""Write batches, which are applied to a memtable."""

from __future__ import annotations

from dualmode.storage.engines.interface import Change
from dualmode.storage.engines.sqlite.memtable import ROW_OVERHEAD_BYTES, Memtable


class SqliteBatch:
    """The changes of a `Batch`, which documents these methods."""

    def __init__(self) -> None:
        #: The bounds of each deleted range, after the changes that precede it.
        self._ranges: list[tuple[list[Change], bytes, bytes]] = []
        #: The changes after the last deleted range.
        self._changes: list[Change] = []
        self._size_bytes = 0

    @property
    def rows(self) -> SqliteBatch:
        return self

    def put(self, key: bytes, value: bytes) -> None:
        self._changes.append((key, value))
        self._size_bytes += ROW_OVERHEAD_BYTES + len(key) + len(value)

    def put_records(self, keys: list[bytes], values: list[bytes]) -> None:
        self._changes += zip(keys, values, strict=True)
        self._size_bytes += ROW_OVERHEAD_BYTES * len(keys) + sum(map(len, keys)) + sum(map(len, values))

    def delete(self, key: bytes) -> None:
        self._changes.append((key, None))
        self._size_bytes += ROW_OVERHEAD_BYTES + len(key)

    def delete_range(self, low: bytes, high: bytes) -> None:
        self._ranges.append((self._changes, low, high))
        self._changes = []
        self._size_bytes += ROW_OVERHEAD_BYTES + len(low) + len(high)

    def note_deleted_rows(self, low: bytes, count: int) -> None:
        """Ignore the hint, because a scan skips a deleted range in one step."""

    def size_in_bytes(self) -> int:
        return self._size_bytes

    def edges(self) -> list[bytes]:
        """Return the changed keys and the bounds of the deleted ranges. A flush rewrites the blocks around them."""
        found = [key for key, _ in self._changes]
        for changes, low, high in self._ranges:
            found += [low, high, *(key for key, _ in changes)]
        return found

    def apply_to(self, memtable: Memtable) -> None:
        """Make the changes in `memtable`, in their order."""
        for changes, low, high in self._ranges:
            memtable.update(changes)
            memtable.delete_range(low, high)
        memtable.update(self._changes)
