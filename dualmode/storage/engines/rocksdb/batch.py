"""Atomic write batches that route each row to its column family."""

from __future__ import annotations

from typing import Any

from rocksdict import WriteBatch

from dualmode.storage.engines.rocksdb.tombstones import is_sampled
from dualmode.storage.layout import RECORDS_FROM


class RecordFamily:
    """A revocable reference to the binding's handle for the records family.

    A direct reference to the handle would keep RocksDB open after the store is closed.
    """

    __slots__ = ("handle",)

    def __init__(self, handle: Any) -> None:
        self.handle = handle


class Batch:
    """A set of changes that is written atomically."""

    __slots__ = ("_records", "deleted_rows", "range_deletions", "rows", "sampled_deletions")

    def __init__(self, records: RecordFamily) -> None:
        self._records = records
        #: The binding's batch. Hot paths may put rows of the main family into it directly.
        self.rows = WriteBatch(raw_mode=True)
        self.range_deletions = 0
        #: The arguments of `note_deleted_rows`.
        self.deleted_rows: tuple[bytes, int] | None = None
        #: The deleted rows of the main family that `tombstones.py` samples.
        self.sampled_deletions: list[bytes] = []

    def put(self, key: bytes, value: bytes) -> None:
        """Add or overwrite a row."""
        if key < RECORDS_FROM:
            self.rows.put(key, value)
        else:
            self.rows.put(key, value, self._records.handle)

    def put_records(self, keys: list[bytes], values: list[bytes]) -> None:
        """Add or overwrite several rows of the records family."""
        put, handle = self.rows.put, self._records.handle
        for key, value in zip(keys, values, strict=True):
            put(key, value, handle)

    def delete(self, key: bytes) -> None:
        """Delete a row if it exists."""
        if key < RECORDS_FROM:
            self.rows.delete(key)
            if is_sampled(key):
                self.sampled_deletions.append(key)
        else:
            self.rows.delete(key, self._records.handle)

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Delete all rows in [low, high)."""
        self.range_deletions += 1
        if low < RECORDS_FROM:
            self.rows.delete_range(low, min(high, RECORDS_FROM))
        if high > RECORDS_FROM:
            self.rows.delete_range(max(low, RECORDS_FROM), high, self._records.handle)

    def note_deleted_rows(self, low: bytes, count: int) -> None:
        """Note that the deleted ranges hold about `count` rows from `low` on, which scans will have to step over."""
        self.deleted_rows = low, count

    def size_in_bytes(self) -> int:
        """Return the serialized size of the batch."""
        return self.rows.size_in_bytes()
