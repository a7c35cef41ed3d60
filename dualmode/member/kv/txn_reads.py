"""Decides: how much a transaction may read in one turn of the loop. What is more is read in steps (`long_txn.py`)."""

from __future__ import annotations

from typing import Final, Protocol

from dualmode.member.kv.range_limit import NO_LIMIT, RangeLimit
from dualmode.member.state.kv.ranges import LongRangeError

#: In one turn of the loop, all its ranges together: a millisecond or two.
READ_KEYS: Final = 4096
READ_BYTES: Final = 1024 * 1024


class BoundedStore(Protocol):
    """What is needed of the store (`storage.mvcc.Store`)."""

    revision: int

    @property
    def current_revision(self) -> int: ...

    @property
    def compacted(self) -> int: ...

    def get(self, key: bytes) -> bytes | None: ...

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]: ...

    def select_some(self, key: bytes, range_end: bytes, limit: int, limit_bytes: int) -> tuple[list[bytes], bool]: ...

    def count_some(self, key: bytes, range_end: bytes, limit: int) -> tuple[int, bytes | None]: ...


class BoundedReads:
    """The reads of one transaction that writes nothing, between passes. They raise `LongRangeError` once it is too
    much."""

    __slots__ = ("_left_bytes", "_left_keys", "_range_limit", "_store", "current_revision", "revision")

    def __init__(
        self,
        store: BoundedStore,
        range_limit: RangeLimit = NO_LIMIT,
        keys: int = READ_KEYS,
        size_bytes: int = READ_BYTES,
    ) -> None:
        self._store = store
        self._range_limit = range_limit
        self._left_keys = keys
        self._left_bytes = size_bytes
        self.revision = self.current_revision = store.revision

    def get(self, key: bytes) -> bytes | None:
        """See `ranges.ReadView`."""
        if self._left_bytes <= 0:
            raise LongRangeError
        kv = self._store.get(key)
        if kv is not None:
            self._left_bytes -= len(kv)
        return kv

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]:
        """See `ranges.ReadView`."""
        if range_end and 0 < revision != self.revision:
            raise LongRangeError  # nobody knows how much has changed since
        if not range_end:
            return self._store.select(key, range_end, revision, limit)
        if self._left_keys <= 0 or self._left_bytes <= 0:
            raise LongRangeError
        most = min(limit or self._left_keys, self._left_keys)
        found, has_more = self._store.select_some(key, range_end, most, self._left_bytes)
        if has_more and len(found) != limit:
            raise LongRangeError
        found_bytes = sum(map(len, found))
        self._left_keys -= len(found)
        self._left_bytes -= found_bytes
        # Who reads up to a limit asks for one more, to see whether it is there.
        self._range_limit.check(len(found) - (len(found) == limit), found_bytes)
        return found

    def count(self, key: bytes, range_end: bytes, revision: int) -> int:
        """See `ranges.ReadView`."""
        if not range_end:
            return len(self._store.select(key, range_end, revision, 0))
        if 0 < revision != self.revision or self._left_keys <= 0:
            raise LongRangeError
        number, rest = self._store.count_some(key, range_end, self._left_keys)
        if rest is not None:
            raise LongRangeError
        self._left_keys -= number
        return number
