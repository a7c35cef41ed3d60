"""A bounded cache of the newest versions of hot keys, so that a put or get need not read the backend.

It approximates LRU with two generations. A used entry moves to the recent generation. When that has filled half the
budget, it becomes the old generation, and the previous old one is dropped. Every operation takes one or two dictionary
lookups.
"""

from __future__ import annotations

from typing import Final

from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.mvcc.interval import interval

#: CPython's overhead per entry: two bytes objects and a dictionary slot.
ENTRY_OVERHEAD_BYTES: Final = 200


class HeadCache:
    """A cache from head row keys to serialized KeyValues. The store keeps it consistent with the backend."""

    def __init__(self, budget_bytes: int) -> None:
        self._generation_bytes = budget_bytes // 2
        self._recent: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._recent_bytes = 0

    def get(self, row: bytes) -> bytes | None:
        """Return the cached KeyValue, or None."""
        kv = self._recent.get(row)
        if kv is None and (kv := self._old.get(row)) is not None:
            self.remember(row, kv)
        return kv

    def remember(self, row: bytes, kv: bytes) -> None:
        """Cache `kv` as the newest version in `row`."""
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

    def forget(self, row: bytes) -> None:
        """Remove `row` from the cache."""
        self._recent.pop(row, None)
        self._old.pop(row, None)

    def forget_keys(self, keys: list[bytes]) -> None:
        """Remove the rows of several user keys, faster than `forget`."""
        forgotten = {rows.HEAD + key for key in keys}
        for generation in (self._recent, self._old):
            for row in generation.keys() & forgotten:
                del generation[row]


def head_rows(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """Return the bounds [low, high) of the head rows for a request's key and range end."""
    low, high = interval(key, range_end)
    return rows.HEAD + low, rows.HEAD_END if high is None else rows.HEAD + high


def head_row_of(head: bytes) -> bytes:
    """Return the key of the head row that has the value `head`."""
    return b"K" + (large_records.key_of(head) if large_records.is_reference(head) else keyvalue.key_of(head))
