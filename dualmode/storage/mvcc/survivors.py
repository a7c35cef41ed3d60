"""A bounded cache of the version of each key that a running compaction has kept so far.

It has two generations, like the one in `head_cache.py`. A miss only costs a lookup in the history rows.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

#: CPython's overhead per entry: two bytes objects, a tuple and a dictionary slot.
ENTRY_OVERHEAD_BYTES: Final = 300


class Unknown(Enum):
    """The type of `UNKNOWN`, a sentinel that is distinct from None."""

    UNKNOWN = "unknown"


#: The result for a key that is not cached. None means that no version of the key remains.
UNKNOWN: Final = Unknown.UNKNOWN


class Survivor(NamedTuple):
    """A version that is still in the store."""

    row: bytes  # The key of its revision row.
    record_bytes: int


class Survivors:
    """A cache from user keys to their newest walked version, or to None if no version remains."""

    def __init__(self, budget_bytes: int) -> None:
        self._generation_bytes = budget_bytes // 2
        self._recent: dict[bytes, Survivor | None] = {}
        self._old: dict[bytes, Survivor | None] = {}
        self._recent_bytes = 0

    def get(self, key: bytes) -> Survivor | Unknown | None:
        """Return the remaining version of `key`, None if there is none, or `UNKNOWN` if it is not cached."""
        if key in self._recent:
            return self._recent[key]
        return self._old.get(key, UNKNOWN)

    def remember(self, left: dict[bytes, Survivor | None]) -> None:
        """Cache the remaining versions of the keys that were just walked."""
        for key, version in left.items():
            if key not in self._recent:
                self._recent_bytes += len(key) + ENTRY_OVERHEAD_BYTES
                if self._recent_bytes > self._generation_bytes:
                    self._old, self._recent = self._recent, {}
                    self._recent_bytes = len(key) + ENTRY_OVERHEAD_BYTES
            self._recent[key] = version

    def clear(self) -> None:
        """Empty the cache."""
        self._recent, self._old = {}, {}
        self._recent_bytes = 0
