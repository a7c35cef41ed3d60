"""Decides: the newest versions of hot keys, kept as bytes in a bounded memory, so that a put or get reads no backend.

Two generations instead of a list of uses: what is touched is in the recent one; when that has taken half the budget it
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
        self._recent: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._recent_bytes = 0

    def get(self, row: bytes) -> bytes | None:
        """The KeyValue if it is remembered."""
        kv = self._recent.get(row)
        if kv is None and (kv := self._old.get(row)) is not None:
            self.remember(row, kv)
        return kv

    def remember(self, row: bytes, kv: bytes) -> None:
        """`kv` is the newest version now."""
        recent = self._recent
        before = recent.get(row)
        if before is not None:
            recent_bytes = self._recent_bytes + len(kv) - len(before)
            if recent_bytes <= self._generation_bytes:
                self._recent_bytes = recent_bytes
                recent[row] = kv
                return
        size = len(row) + len(kv) + ENTRY_OVERHEAD_BYTES
        if self._recent_bytes + size > self._generation_bytes:
            if size > self._generation_bytes:
                self.forget(row)
                return
            self._old = recent
            self._recent = recent = {}
            self._recent_bytes = 0
        recent[row] = kv
        self._recent_bytes += size

    def forget_all(self) -> None:
        """Very many keys were deleted."""
        self._recent, self._old, self._recent_bytes = {}, {}, 0

    def forget(self, row: bytes) -> None:
        """The key was deleted."""
        self._recent.pop(row, None)
        self._old.pop(row, None)


def head_rows(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """[low, high) of the rows that hold the newest versions of the interval's keys."""
    low, high = interval(key, range_end)
    return rows.HEAD + low, rows.HEAD_END if high is None else rows.HEAD + high


def head_row_of(head: bytes) -> bytes:
    """The key of the row that holds this."""
    return b"K" + (large_records.key_of(head) if large_records.is_reference(head) else keyvalue.key_of(head))
