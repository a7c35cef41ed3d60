"""Decides: the newest versions of hot keys, kept as bytes in a bounded memory, so that a put or get reads no backend.

Two generations instead of a list of uses: what is touched is in the young one; when that has taken half the budget it
becomes the old one, and what was old and untouched is forgotten. Every operation is one or two dictionary look-ups.
"""

from __future__ import annotations

from typing import Final

from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.mvcc.interval import interval

#: What CPython takes for an entry beside the bytes themselves: two bytes objects and a place in the dictionary.
ENTRY_OVERHEAD_BYTES: Final = 200


class HeadCache:
    """Row key of a head row -> serialised KeyValue, true to the backend at all times. Owned by the store."""

    def __init__(self, budget_bytes: int) -> None:
        self._generation_bytes = budget_bytes // 2
        self._young: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._young_bytes = 0

    def get(self, row: bytes) -> bytes | None:
        """The KeyValue if it is remembered."""
        kv = self._young.get(row)
        if kv is None and (kv := self._old.get(row)) is not None:
            self.remember(row, kv)
        return kv

    def remember(self, row: bytes, kv: bytes) -> None:
        """`kv` is the newest version now."""
        young = self._young
        before = young.get(row)
        if before is not None:
            young_bytes = self._young_bytes + len(kv) - len(before)
            if young_bytes <= self._generation_bytes:
                self._young_bytes = young_bytes
                young[row] = kv
                return
        size = len(row) + len(kv) + ENTRY_OVERHEAD_BYTES
        if self._young_bytes + size > self._generation_bytes:
            if size > self._generation_bytes:
                self.forget(row)
                return
            self._old = young
            self._young = young = {}
            self._young_bytes = 0
        young[row] = kv
        self._young_bytes += size

    def forget_all(self) -> None:
        """Very many keys were deleted."""
        self._young, self._old, self._young_bytes = {}, {}, 0

    def forget(self, row: bytes) -> None:
        """The key was deleted."""
        self._young.pop(row, None)
        self._old.pop(row, None)


def head_rows(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """[low, high) of the rows that hold the newest versions of the interval's keys."""
    low, high = interval(key, range_end)
    return rows.HEAD + low, rows.HEAD_END if high is None else rows.HEAD + high


def head_row_of(head: bytes) -> bytes:
    """The key of the row that holds this."""
    return b"K" + (large_records.key_of(head) if large_records.is_reference(head) else keyvalue.key_of(head))
