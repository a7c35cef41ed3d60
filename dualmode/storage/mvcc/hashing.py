"""etcd's HashKV: a checksum of the history up to a revision, which members compare to detect divergence.

The hash is a CRC-32C of the bucket name "key" followed by the revision key and KeyValue of every record up to that
revision. A record at or below the compacted revision counts only if it is a put and is still its key's newest version
at the hashed revision, so the progress of a member's compaction does not matter.

Two special cases follow etcd. If no key is alive at the hashed revision, the newest versions at the compacted revision
count instead (since 3.5.16, a key deleted and put again in the hashed revision is not alive). A deletion exactly at the
compacted revision, which older releases remove and newer ones keep, never counts.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from google_crc32c import extend as extend_crc

from dualmode.storage.mvcc import history, keyvalue, rows
from dualmode.storage.view import View

_BUCKET_NAME: Final = b"key"

#: A step stops after reading this many bytes, which keeps it under a millisecond whatever the record size.
HASH_STEP_BYTES: Final = 1024 * 1024


class StoreHash(NamedTuple):
    """The result of HashKV."""

    hash: int
    compact_revision: int  # -1 if the store was never compacted.
    current_revision: int


class HashRun:
    """An incremental HashKV over a view of the store. Call `step` until it returns True, then `result`."""

    def __init__(self, view: View, revision: int, compacted: int, current: int) -> None:
        self._view = view
        self._revision = revision
        self._compacted = compacted
        self._current = current
        self._crc: int = extend_crc(0, _BUCKET_NAME)
        self._next_row = rows.REVISION
        self._end_row = rows.revision_row(revision + 1, 0)
        self.has_live_keys = self._find_live_key()
        #: A record at or below `compacted` counts only if it is its key's newest version at this revision.
        self._newest_at = revision if self.has_live_keys else compacted

    def _find_live_key(self) -> bool:
        for main, sub, _, _ in history.versions_at(self._view, b"", None, self._revision):
            if main < self._revision or not history.is_put_after_delete(self._view, main, sub):
                return True
        return False

    def step(self, budget_rows: int) -> bool:
        """Hash up to `budget_rows` records or `HASH_STEP_BYTES`, and return whether the hash is complete.

        A budget of 0 hashes everything at once.
        """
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
        """Return the hash. It is valid once `step` has returned True."""
        return StoreHash(self._crc, self._compacted, self._current)

    def _counts(self, record: bytes, main: int, sub: int, is_delete: bool) -> bool:
        if is_delete:
            return False
        return history.version_at(self._view, keyvalue.key_of(record), self._newest_at) == (main, sub, False)
