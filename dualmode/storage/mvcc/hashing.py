"""Decides: etcd's HashKV: one number for everything up to a revision, by which members find out that they differ.

CRC-32C over the bucket name "key", then every record (revision key, then KeyValue) with main revision <= the one asked
for. What lies at or below the compacted revision only counts when it is still the newest version of its key at the
revision asked for and no deletion: so it does not matter how far a member's compaction has come. etcd has two special
cases, and so have we: when no key is alive at that revision nothing is left out (since 3.5.16 one that was deleted in
that very revision and put again is not alive); and a deletion made exactly at the compacted revision, which old ones
remove and new ones keep, never counts.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from google_crc32c import extend as extend_crc

from dualmode.storage.mvcc import history, keyvalue, rows
from dualmode.storage.view import View

_BUCKET_NAME: Final = b"key"

#: What a step reads at most, and one record more: however long records are, it takes a millisecond or less.
HASH_STEP_BYTES: Final = 1024 * 1024


class StoreHash(NamedTuple):
    """The answer of HashKV."""

    hash: int
    compact_revision: int  #: -1: never compacted
    current_revision: int


class HashRun:
    """A hash being computed on a view of the store: `step` until it says True, then `result`."""

    def __init__(self, view: View, revision: int, compacted: int, current: int) -> None:
        self._view = view
        self._revision = revision
        self._compacted = compacted
        self._current = current
        self._crc: int = extend_crc(0, _BUCKET_NAME)
        self._next_row = rows.REVISION
        self._end_row = rows.revision_row(revision + 1, 0)
        self.has_live_keys = self._has_alive()
        #: At which revision a record at or below `compacted` must be the newest of its key to count.
        self._newest_at = revision if self.has_live_keys else compacted

    def _has_alive(self) -> bool:
        for main, sub, _, _ in history.versions_at(self._view, b"", None, self._revision):
            if main < self._revision or not history.is_put_again(self._view, main, sub):
                return True
        return False

    def step(self, budget_rows: int) -> bool:
        """Takes up to `budget_rows` records in, or as many as have `HASH_STEP_BYTES` (0: all there are); True when all
        are."""
        crc = self._crc
        taken = self._view.rows(self._next_row, self._end_row, budget_rows, HASH_STEP_BYTES if budget_rows else 0)
        for row, record in taken:
            main, sub, is_delete = rows.revision_of(row)
            if main <= self._compacted and not self._counts(record, main, sub, is_delete):
                continue
            crc = extend_crc(crc, row[1:] + record)
        self._crc = crc
        if not budget_rows or not taken:
            self._view.close()
            return True
        self._next_row = taken[-1][0] + b"\x00"
        return False

    def result(self) -> StoreHash:
        """The hash, once `step` has said True."""
        return StoreHash(self._crc, self._compacted, self._current)

    def _counts(self, record: bytes, main: int, sub: int, is_delete: bool) -> bool:
        if is_delete:
            return False
        return history.version_at(self._view, keyvalue.key_of(record), self._newest_at) == (main, sub, False)
