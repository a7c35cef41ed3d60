"""Decides: rows that are written together, each into the column family that it belongs to."""

from __future__ import annotations

from typing import Any

from rocksdict import WriteBatch

from dualmode.storage.rocksdb import RECORDS_FROM


class RecordFamily:
    """Names the family of records to the binding, as long as the store is open: who holds `handle` itself keeps RocksDB
    from being closed."""

    __slots__ = ("handle",)

    def __init__(self, handle: Any) -> None:
        self.handle = handle


class Batch:
    """All of it is written, or nothing."""

    __slots__ = ("_records", "rows")

    def __init__(self, records: RecordFamily) -> None:
        self._records = records
        #: What the binding takes. Rows of keys, their heads and their history, may be put here without a detour.
        self.rows = WriteBatch(raw_mode=True)

    def put(self, key: bytes, value: bytes) -> None:
        """Writes a row."""
        if key < RECORDS_FROM:
            self.rows.put(key, value)
        else:
            self.rows.put(key, value, self._records.handle)

    def delete(self, key: bytes) -> None:
        """Deletes a row, if it is there."""
        if key < RECORDS_FROM:
            self.rows.delete(key)
        else:
            self.rows.delete(key, self._records.handle)

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Deletes all rows with low <= key < high."""
        if low < RECORDS_FROM:
            self.rows.delete_range(low, min(high, RECORDS_FROM))
        if high > RECORDS_FROM:
            self.rows.delete_range(max(low, RECORDS_FROM), high, self._records.handle)

    def size_in_bytes(self) -> int:
        """All rows together."""
        return self.rows.size_in_bytes()
