"""Deletions of many keys, which are prepared in steps and take effect atomically.

Deleting a hundred thousand keys at once would take as long as an election timeout. The tombstone records of revision R
are therefore written in chunks while the store is still at revision R - 1. No read looks above the store's revision, so
they are invisible. One batch then drops the head rows and advances the revision to R. It deletes one range of rows or,
for the keys of a lease, applies a batch gathered during the steps.

No other key is written between the first step and that batch. After a crash before the batch, the same log entry is
applied again to the same keys and overwrites the same records.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.backend import Backend
from dualmode.storage.batch import Batch
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.mvcc.head_cache import head_rows

_RECORD_KEY_BYTES: Final = rows.PUT_REVISION_ROW_BYTES + rows.RECORD_OVERHEAD_BYTES


class LargeDeletion:
    """A deletion in preparation, created by `of_interval` or `of_lease`.

    Call `step` until it returns True, then `Store.delete_prepared`. With `keeps_previous`, the deleted KeyValues are
    collected in `previous`.
    """

    def __init__(self, backend: Backend, revision: int, low: bytes, high: bytes, keeps_previous: bool) -> None:
        self.revision = revision
        self.count = 0
        #: The size of the tombstones, as `State.record_bytes` counts it.
        self.record_bytes = 0
        self.previous: list[bytes] = []
        #: The changes that the final batch writes.
        self.batch: Batch = backend.new_batch()
        self._backend = backend
        self._keeps_previous = keeps_previous
        #: The rows to walk: head rows for an interval, attachment rows for a lease.
        self._low, self._high = self._interval = low, high
        self._is_of_lease = low[:1] == rows.ATTACHMENT
        #: Whether values can be skipped: the caller does not want them, and no key is attached to a lease.
        self._needs_keys_only = not keeps_previous and not backend.rows(rows.ATTACHMENT, rows.BUCKET, limit=1)
        self._first, self._last = b"", b""

    @staticmethod
    def of_interval(
        backend: Backend, revision: int, key: bytes, range_end: bytes, keeps_previous: bool
    ) -> LargeDeletion:
        """Start deleting the keys that `key` and `range_end` denote."""
        low, high = head_rows(key, range_end)
        deletion = LargeDeletion(backend, revision, low, high, keeps_previous)
        deletion.batch.delete_range(low, high)
        return deletion

    @staticmethod
    def of_lease(backend: Backend, revision: int, lease_id: int) -> LargeDeletion:
        """Start deleting the keys attached to a lease."""
        prefix = rows.attachment_prefix(lease_id)
        return LargeDeletion(backend, revision, prefix, prefix_end(prefix), False)

    @property
    def head_rows(self) -> tuple[bytes, bytes] | None:
        """The bounds of the head rows that are deleted as one range, or None if they are deleted one by one."""
        return None if self._is_of_lease else self._interval

    @property
    def interval(self) -> tuple[bytes, bytes]:
        """A half-open interval that contains all deleted keys."""
        return self._first, self._last + b"\x00"

    def step(self, budget_rows: int) -> bool:
        """Write the tombstones of the next `budget_rows` keys, and return whether that was all.

        Raises `NoSpaceError` if the disk is full; the step had no effect and can be repeated.
        """
        backend, low, high = self._backend, self._low, self._high
        records: list[bytes] = []
        if self._needs_keys_only:
            walked = backend.first_keys(low, high, budget_rows)
        else:
            found = backend.rows(low, high, budget_rows)
            walked = [row for row, _ in found]
            if not self._is_of_lease:
                records = large_records.records_of(backend, [head for _, head in found])
        if walked:
            start = len(rows.attachment_prefix(0)) if self._is_of_lease else len(rows.HEAD)
            self._write([row[start:] for row in walked])
            self._low = walked[-1] + b"\x00"
            if self._keeps_previous:
                self.previous += records
            for row in self._dependent_rows(walked, records):
                self.batch.delete(row)
        return len(walked) < budget_rows

    def _dependent_rows(self, walked: list[bytes], records: list[bytes]) -> Iterator[bytes]:
        """Yield the rows that must be deleted one by one for `walked`. `records` is empty when walking a lease."""
        if self._is_of_lease:
            start = len(rows.attachment_prefix(0))
            for row in walked:
                yield row
                yield rows.HEAD + row[start:]
        for row, record in zip(walked, records, strict=False):
            lease = keyvalue.lease_of(record)
            if lease:
                yield rows.attachment_prefix(lease) + row[1:]

    def single_rows(self) -> Iterator[bytes]:
        """Yield again all rows that `batch` deletes one by one, since a batch cannot be read.

        This must be called before the batch is written.
        """
        low, high = self._interval
        if self._needs_keys_only:
            return
        for row, value in self._backend.scan(low, high):
            records = [] if self._is_of_lease else [large_records.record_of(self._backend, value)]
            yield from self._dependent_rows([row], records)

    def _write(self, keys: list[bytes]) -> None:
        """Write the tombstones and history rows for `keys`.

        Rows of one kind are put together, because RocksDB inserts ascending keys three times as fast.
        """
        ahead, mark = self._backend.new_batch(), rows.TOMBSTONE_MARK
        put = ahead.put
        records = [keyvalue.encode_tombstone(key) for key in keys]
        revision_rows, history_rows = rows.deletion_rows(keys, self.revision, self.count)
        for row, record in zip(revision_rows, records, strict=True):
            put(row, record)
        for row in history_rows:
            put(row, mark)
        self._backend.write(ahead)
        if not self.count:
            self._first = keys[0]
        self._last = keys[-1]
        self.count += len(keys)
        self.record_bytes += sum(map(len, records)) + len(keys) * _RECORD_KEY_BYTES
