"""A revision that is written in steps and takes effect atomically.

The records and history rows of revision R are written while the store is still at R - 1. No read looks above the
store's revision, so they are invisible. The changes to head rows and lease attachments, which readers do see, are
gathered in one batch that `Store.publish` writes together with the new revision. Adjacent rows are deleted as ranges,
so that batch stays small.

No other key may be written between the first step and that batch. The stored head rows are therefore constant, and the
revision's own writes are an overlay on them, which grows with the request but not with the data.

The methods that return an iterator do their work as it is consumed, and yield wherever they can pause.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.runtime.varints import varint
from dualmode.storage.backend import Backend
from dualmode.storage.leases import lease_row
from dualmode.storage.mvcc import history, keyvalue, large_records, replaced_records, rows
from dualmode.storage.mvcc.budget import ApplyBudget, Meter
from dualmode.storage.mvcc.changes import Change, Commit, UnreadDeletion
from dualmode.storage.mvcc.digest import Digest
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.interval import FROM_KEY, interval

#: The rows that are read at a time, and the shortest run that is deleted as a range. Every range deletion slows reads.
_PAGE_ROWS: Final = 128
#: What a record adds to `StoreState.record_bytes` besides its value. A deletion's adds one byte more.
_RECORD_KEY_BYTES: Final = rows.PUT_REVISION_ROW_BYTES - 1 + rows.RECORD_OVERHEAD_BYTES


class _Intervals:
    """A union of half-open intervals, kept sorted and disjoint."""

    def __init__(self) -> None:
        self._lows: list[bytes] = []
        self._highs: list[bytes] = []

    def add(self, low: bytes, high: bytes) -> None:
        """Add [low, high), which must not be empty."""
        first, end = bisect_left(self._highs, low), bisect_right(self._lows, high)
        if first < end:
            low, high = min(low, self._lows[first]), max(high, self._highs[end - 1])
        self._lows[first:end] = [low]
        self._highs[first:end] = [high]

    def gaps(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        """Return the parts of [low, high) that are outside the union, in order."""
        found: list[tuple[bytes, bytes]] = []
        for place in range(bisect_right(self._highs, low), bisect_left(self._lows, high)):
            if low < self._lows[place]:
                found.append((low, self._lows[place]))
            low = self._highs[place]
        if low < high:
            found.append((low, high))
        return found


class StagedRevision:
    """The revision after `revision`, while it is being written. Reads see its writes so far.

    After a `NoSpaceError` it must be abandoned. Writing the same revision again overwrites the rows that it left.
    """

    def __init__(self, backend: Backend, revision: int, budget: ApplyBudget, on_page: Callable[[Commit], None]) -> None:
        """`on_page` receives the changes of each step."""
        #: The store's revision.
        self.revision = revision
        #: The number of changes, and the size of their records as `StoreState.record_bytes` counts it.
        self.count = 0
        self.record_bytes = 0
        #: What the changes add to the store's digest.
        self.digest = Digest()
        #: A half-open interval that contains all changed keys.
        self.low = b""
        self.high = b""
        #: The leases to which keys were attached.
        self.attached: set[int] = set()
        #: The changes that publish the revision.
        self.batch = backend.new_batch()
        #: All work is recorded here. The caller decides when to pause, and replaces it for each step.
        self.meter = Meter(budget)
        self._backend = backend
        self._on_page = on_page
        self._changes: list[Change] = []
        self._number = varint(revision + 1)
        self._page_rows = min(_PAGE_ROWS, budget.keys)
        self._unwritten = backend.new_batch()
        self._has_unwritten = False
        #: The head rows that were put, with their keys in order, and the intervals of head rows that were deleted.
        self._heads: dict[bytes, bytes] = {}
        self._head_order: list[bytes] = []
        self._deleted = _Intervals()

    @property
    def current_revision(self) -> int:
        """The revision being written, or the store's if nothing has been written yet."""
        return self.revision + 1 if self.count else self.revision

    def flush(self) -> None:
        """Write the records and history rows of a step, and pass on its changes. Raises `NoSpaceError`."""
        self._write_rows()
        if self._changes:
            changes, self._changes = self._changes, []
            self._on_page(Commit(self.revision + 1, changes))

    def _write_rows(self) -> None:
        if self._has_unwritten:
            self._backend.write(self._unwritten)
            self._unwritten, self._has_unwritten = self._backend.new_batch(), False

    # --- Reading ---------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """Return the KeyValue of `key`, or None if it does not exist."""
        head = self._head_of(key)
        return None if head is None else self._record_of(head)

    def _head_of(self, key: bytes) -> bytes | None:
        row = rows.HEAD + key
        head = self._heads.get(row)
        if head is None and self._deleted.gaps(row, row + b"\0"):
            head = self._backend.get(row)
        self.meter.note(1, len(key))
        return head

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]:
        """Return what `Store.select` does, without pausing. `revision` must be readable."""
        if revision > 0:
            low, high = interval(key, range_end)
            return history.records_at(self._backend, low, high, revision, limit)
        low_row, high_row = head_rows(key, range_end)
        found = [self._record_of(head) for page in self._pages(low_row, high_row) for _, head in page]
        return found[:limit] if limit else found

    def stored_parts(self, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the parts of the interval that have not been deleted, each as a key and a range end."""
        low, high = head_rows(key, range_end)
        gaps = self._deleted.gaps(low, high)
        self.meter.note(len(gaps), 0)
        return [(start[1:], FROM_KEY if end == rows.HEAD_END else end[1:]) for start, end in gaps]

    def puts_in(self, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes | None]]:
        """Return the keys and KeyValues that were put in the interval and still exist, in key order."""
        low, high = head_rows(key, range_end)
        put = self._put_between(low, high)
        self.meter.note(len(put), 0)
        return [(row[1:], self._record_of(self._heads[row])) for row in put]

    def _record_of(self, head: bytes) -> bytes:
        if large_records.is_reference(head):
            self._write_rows()  # it may refer to a record of this revision
        kv = large_records.record_of(self._backend, head)
        self.meter.note(0, len(kv))
        return kv

    def _put_between(self, low: bytes, high: bytes) -> list[bytes]:
        order = self._head_order
        return order[bisect_left(order, low) : bisect_left(order, high)]

    def _pages(self, low: bytes, high: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the head rows in [low, high) in order. A page may be empty."""
        for start, gap_end in self._deleted.gaps(low, high):
            while start < gap_end:
                page = self._backend.rows(start, gap_end, self._page_rows)
                start = page[-1][0] + b"\0" if len(page) == self._page_rows else gap_end
                yield self._with_puts(page, low, start)
                low = start
        if low < high:
            yield self._with_puts([], low, high)

    def _with_puts(self, page: list[tuple[bytes, bytes]], low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        put = self._put_between(low, high)
        if not put:
            return page
        merged = dict(page)
        for row in put:
            merged[row] = self._heads[row]
        return sorted(merged.items())

    # --- Writing ---------------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, lease: int) -> bytes | None:
        """Write `key`, attached to `lease` (0: none), and return its previous KeyValue, if any."""
        replaced, main, sub = self._head_of(key), self.revision + 1, self.count
        previous = None if replaced is None else self._record_of(replaced)
        if previous is None:
            kv, old_lease = keyvalue.encode_first(key, self._number, value, lease), 0
        else:
            kv, old_lease = keyvalue.encode_next(previous, key, self._number, value, lease)
            self._note_replaced(key, replaced, len(previous))
        if old_lease and old_lease != lease:
            self.batch.delete(rows.attachment_prefix(old_lease) + key)
        if lease and old_lease != lease:
            self.batch.put(rows.attachment_prefix(lease) + key, b"")
            self.attached.add(lease)
        self._unwritten.put(rows.revision_row(main, sub), kv)
        self._unwritten.put(rows.history_row(key, main, sub), b"")
        row, head = rows.HEAD + key, large_records.head_of(kv, main, sub, key)
        if row not in self._heads:
            insort(self._head_order, row)
        self._heads[row] = head
        self.batch.put(row, head)
        self._changes.append(Change(key, kv, False, previous))
        self.digest.replace(previous, kv)
        self._note_changes(key, key, 1, len(kv) + _RECORD_KEY_BYTES)
        return previous

    def _note_replaced(self, key: bytes, head: bytes | None, size_bytes: int) -> None:
        note = replaced_records.note_of(self.revision + 1, head, size_bytes)
        if note:
            self._unwritten.put(replaced_records.row_of(self.revision + 1, key), note)

    def delete_range(self, key: bytes, range_end: bytes) -> Iterator[None]:
        """Delete the keys of the interval. `count` grows by their number."""
        low, high = head_rows(key, range_end)
        detached: dict[int, int] = {}
        first_rows: list[bytes] = []
        end = low
        for page in self._pages(low, high):
            if not page:
                self.meter.note(1, 0)
                yield None
                continue
            end = page[-1][0] + b"\0"
            if len(first_rows) < self._page_rows:
                first_rows += [row for row, _ in page]
            for keys, heads in self._summarized([row[1:] for row, _ in page], [head for _, head in page]):
                for deleted, head in zip(keys, heads, strict=True):
                    lease = large_records.lease_of(head)
                    if lease:
                        self._detach(lease, deleted, high, detached)
                self._write_deletions(keys, heads)
                yield None
        if len(first_rows) < self._page_rows:
            for row in first_rows:
                self.batch.delete(row)
        else:
            # The requests that trim a queue overlap, and the cost of overlapping range deletions is quadratic.
            self.batch.delete_range(first_rows[0], end)
        if first_rows:
            self._forget(low, high)

    def _summarized(self, keys: list[bytes], heads: list[bytes]) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Yield `keys` and their `heads` in parts, with each reference that lacks a summary replaced by its record."""
        start = 0
        if large_records.has_references(heads):
            for place, key in enumerate(keys):
                if large_records.lacks_summary(heads[place], key):
                    heads[place] = self._record_of(heads[place])
                    if self.meter.is_spent:
                        yield keys[start : place + 1], heads[start : place + 1]
                        heads[start : place + 1] = [b""] * (place + 1 - start)  # frees the records
                        start = place + 1
        if start < len(keys):
            yield keys[start:], heads[start:]

    def _detach(self, lease: int, key: bytes, high: bytes, detached: dict[int, int]) -> None:
        """Detach `key` from its lease, during the deletion of all head rows up to `high`.

        `detached` counts the keys by lease. Once there are many, the lease's remaining ones are detached as a range.
        """
        count = detached.get(lease, 0) + 1
        detached[lease] = count
        if count > self._page_rows:
            return
        prefix = rows.attachment_prefix(lease)
        if count < self._page_rows:
            self.batch.delete(prefix + key)
        else:
            self.batch.delete_range(prefix + key, prefix_end(prefix) if high == rows.HEAD_END else prefix + high[1:])

    def _forget(self, low: bytes, high: bytes) -> None:
        """Hide the head rows in [low, high) from later reads."""
        self._deleted.add(low, high)
        order = self._head_order
        first, end = bisect_left(order, low), bisect_left(order, high)
        for row in order[first:end]:
            del self._heads[row]
        self._head_order = order[:first] + order[end:] if first < end else order

    def revoke(self, lease: int) -> Iterator[None]:
        """Delete a lease and its keys. Nothing else may be done in this revision."""
        backend, prefix = self._backend, rows.attachment_prefix(lease)
        position, end = prefix, prefix_end(prefix)
        #: The head rows in [run_low, run_high) all belong to the lease. `run_high` is empty if there is no such run.
        run_low, run_high = b"", b""
        while True:
            page = backend.keys(position, end, self._page_rows)
            if not page:
                break
            position = page[-1] + b"\0"
            keys = [row[len(prefix) :] for row in page]
            heads, are_adjacent = self._heads_of(keys)
            if len(heads) < len(keys):
                raise backend.report_corruption(f"a key that is attached to lease {lease:x} is missing")
            low, high = rows.HEAD + keys[0], rows.HEAD + keys[-1] + b"\0"
            if run_high and not (are_adjacent and backend.keys(run_high, high, 1) == [low]):
                self.batch.delete_range(run_low, run_high)
                run_high = b""
            if run_high:
                run_high = high
            elif len(keys) == self._page_rows and are_adjacent:
                run_low, run_high = low, high
            else:
                for key in keys:
                    self.batch.delete(rows.HEAD + key)
            for some_keys, their_heads in self._summarized(keys, heads):
                self._write_deletions(some_keys, their_heads)
                yield None
        if run_high:
            self.batch.delete_range(run_low, run_high)
        self.batch.delete_range(prefix, end)
        self.batch.delete(lease_row(lease))

    def _heads_of(self, keys: list[bytes]) -> tuple[list[bytes], bool]:
        """Return the stored heads of those sorted `keys` that exist, and whether no other key lies between them."""
        wanted = [rows.HEAD + key for key in keys]
        found = self._backend.rows(wanted[0], wanted[-1] + b"\0", len(wanted))
        if [row for row, _ in found] == wanted:
            return [head for _, head in found], True
        return [head for head in self._backend.get_many(wanted) if head is not None], False

    def _write_deletions(self, keys: list[bytes], heads: list[bytes]) -> None:
        """Add the records, history rows and changes for deleting the sorted `keys`, given their summarized `heads`.

        Rows of one kind are put together, because RocksDB inserts ascending keys three times as fast.
        """
        records = keyvalue.encode_tombstones(keys)
        revision_rows, history_rows = rows.deletion_rows(keys, self.revision + 1, self.count)
        self._unwritten.put_records(revision_rows, records)
        put = self._unwritten.rows.put
        for row in history_rows:
            put(row, rows.TOMBSTONE_MARK)
        revision_field = keyvalue.mod_revision_field(self._number)
        has_references = large_records.has_references(heads)
        if has_references:
            for key, head in zip(keys, heads, strict=True):
                self._note_replaced(key, head, large_records.referred_bytes(head, key))
        self._changes += [
            UnreadDeletion(key, record + revision_field, large_records.summary_of(head)[2])
            if has_references and large_records.is_reference(head)
            else Change(key, record + revision_field, True, head)
            for key, record, head in zip(keys, records, heads, strict=True)
        ]
        self.digest.remove(heads)
        size_bytes = sum(map(len, records))
        self.meter.note(len(keys), size_bytes + sum(map(len, heads)))
        self._note_changes(keys[0], keys[-1], len(keys), size_bytes + len(keys) * (_RECORD_KEY_BYTES + 1))

    def _note_changes(self, first_key: bytes, last_key: bytes, count: int, record_bytes: int) -> None:
        self.low = min(self.low, first_key) if self.count else first_key
        self.high = max(self.high, last_key + b"\0")
        self.count += count
        self.record_bytes += record_bytes
        self._has_unwritten = True
