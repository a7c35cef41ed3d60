"""Decides: a deletion of many keys in steps, which everybody sees at once.

Deleting a hundred thousand keys takes as long as a leader may be silent. So the records that say "deleted at revision
R" are written ahead, some at a time, while the store still is at revision R - 1: whoever reads asks for what is not
newer than the store's revision, so nobody sees them. Then one pass takes the keys away and makes R the revision. What
goes there is one range of rows, or for keys that hang on a lease a batch that has been gathered meanwhile.

Nothing else is written to keys between the first step and that pass. After a crash before it, the same log entry is
applied again to the same keys, and writes the same records over these.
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


class LongDeletion:
    """`step` until it says True, then `Store.delete_prepared`. With `keeps_previous` the KeyValues that go are kept in
    `previous`. Made by `of_interval` or `of_lease`."""

    def __init__(self, backend: Backend, revision: int, low: bytes, high: bytes, keeps_previous: bool) -> None:
        self.revision = revision
        self.count = 0
        #: As the store counts records.
        self.record_bytes = 0
        self.previous: list[bytes] = []
        #: What the pass writes that makes the deletion seen.
        self.batch: Batch = backend.new_batch()
        self._backend = backend
        self._keeps_previous = keeps_previous
        #: The rows that are walked: those of the keys themselves, or those that say what hangs on a lease.
        self._low, self._high = self._interval = low, high
        self._is_of_lease = low[:1] == rows.ATTACHMENT
        #: Whether the keys alone do: nobody wants what they held, and no key hangs on any lease.
        self._needs_keys_only = not keeps_previous and not backend.rows(rows.ATTACHMENT, rows.BUCKET, limit=1)
        self._first, self._last = b"", b""

    @staticmethod
    def of_interval(
        backend: Backend, revision: int, key: bytes, range_end: bytes, keeps_previous: bool
    ) -> LongDeletion:
        """All keys that a request means."""
        low, high = head_rows(key, range_end)
        deletion = LongDeletion(backend, revision, low, high, keeps_previous)
        deletion.batch.delete_range(low, high)
        return deletion

    @staticmethod
    def of_lease(backend: Backend, revision: int, lease_id: int) -> LongDeletion:
        """All keys that hang on a lease."""
        prefix = rows.attachment_prefix(lease_id)
        return LongDeletion(backend, revision, prefix, prefix_end(prefix), False)

    @property
    def head_rows(self) -> tuple[bytes, bytes] | None:
        """[low, high) of the rows that go as one range; None: they go one by one."""
        return None if self._is_of_lease else self._interval

    @property
    def interval(self) -> tuple[bytes, bytes]:
        """[low, high) of all the keys that go."""
        return self._first, self._last + b"\x00"

    def step(self, budget_rows: int) -> bool:
        """Writes the records of the next `budget_rows` keys; True when there are no more. Raises `NoSpaceError` when
        the disk is full: nothing has happened then, and it is to be called again."""
        backend, low, high = self._backend, self._low, self._high
        records: list[bytes] = []
        if self._needs_keys_only:
            walked = backend.some_keys(low, high, budget_rows)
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
        """The rows that go one by one since these do. `records` are those of the keys, where keys are walked."""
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
        """All of them once more, found anew: a batch cannot be read. To be asked before it is written."""
        low, high = self._interval
        if self._needs_keys_only:
            return
        for row, value in self._backend.scan(low, high):
            records = [] if self._is_of_lease else [large_records.record_of(self._backend, value)]
            yield from self._dependent_rows([row], records)

    def _write(self, keys: list[bytes]) -> None:
        """A million times in a row. RocksDB finds the place of a row at a third of the price where it follows the one
        before it: so first all rows of one kind, then all of the other."""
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
