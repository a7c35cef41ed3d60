"""The checks of a store whose rows pass from one member to another.

Reading a row verifies the checksum of its block. That does not show damage from before the block was written, so the
rows must also add up to the store's counters and digest.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.failures import DAMAGED_KEYS_ADVICE
from dualmode.storage.layout import END, RECORDS_FROM
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.mvcc.digest import Digest, checksum_of, stored_digest
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View

#: The limits of the rows that are read between two pauses.
_STEP_ROWS: Final = 512
_STEP_BYTES: Final = 1024 * 1024


class _Totals:
    """What the rows of a store add up to."""

    def __init__(self, get_many: Callable[[list[bytes]], list[bytes | None]]) -> None:
        self._get_many = get_many
        self.records = self.record_bytes = self.versions = self.heads = 0
        #: The records that are the newest of a live key, and their digest.
        self.live_records = 0
        self.digest = Digest()

    def add_rows(self, chunk: list[tuple[bytes, bytes]]) -> None:
        for row, _ in chunk:
            if row.startswith(rows.HISTORY):
                self.versions += 1
            elif row.startswith(rows.HEAD):
                self.heads += 1

    def add_records(self, chunk: list[tuple[bytes, bytes]]) -> None:
        """Count records. Looking up their heads, rather than the reverse, reads the bulk of the store in order."""
        keys = [keyvalue.key_of(record) for _, record in chunk]
        heads = self._get_many([rows.HEAD + key for key in keys])
        self.records += len(chunk)
        for (row, record), key, head in zip(chunk, keys, heads, strict=True):
            self.record_bytes += len(row) - 1 + len(record) + rows.RECORD_OVERHEAD_BYTES
            if head and (head == record or _refers_to(head, key, row, record)):
                self.live_records += 1
                self.digest.replace(None, record)

    def difference_of_keys(self, stored: Digest) -> str:
        """Return how the live records differ from the heads or from the store's digest, or "" if they do not."""
        if self.live_records != self.heads:
            return f"the store has {self.live_records} keys with their newest record instead of {self.heads}"
        if stored.is_complete and stored.value != self.digest.value:
            return "the keys do not match the store's digest"
        return ""


def _refers_to(head: bytes, key: bytes, row: bytes, record: bytes) -> bool:
    """Return whether the head of `key` is a reference to this record, with its checksum if it has one."""
    if not large_records.is_reference(head) or rows.revision_row(*large_records.revision_of(head)) != row:
        return False
    return large_records.lacks_summary(head, key) or large_records.summary_of(head)[0] == checksum_of(record)


def verify_rows(store: Store, pause: Callable[[], None]) -> None:
    """Read every row of a store that has none above its revision, and complete its digest. Raises `StorageError`.

    `pause` is called every few hundred rows.
    """
    backend, state = store.backend, store.state
    totals = _Totals(backend.get_many)
    for low, high, add in ((b"", RECORDS_FROM, totals.add_rows), (RECORDS_FROM, END, totals.add_records)):
        with closing(backend.view((low, high))) as view:
            _read(view, low, high, add, pause)
    comparisons = [
        ("records", totals.records, state.record_count),
        ("bytes of records", totals.record_bytes, state.record_bytes),
        ("history rows", totals.versions, state.record_count),
    ]
    for what, found, expected in comparisons:
        if found != expected:
            raise backend.report_corruption(f"the store has {found} {what} instead of {expected}")
    if difference := totals.difference_of_keys(store.digest):
        raise backend.report_corruption(difference)
    store.digest = totals.digest


def verify_keys(view: View, pause: Callable[[], None]) -> None:
    """Check that the records of a view yield its live keys and its digest. Raises `StorageError`.

    `pause` is called every few hundred rows.
    """
    stored = view.get(rows.STATE)
    if stored is None:
        return
    state = rows.StoreState.decode(stored)
    totals = _Totals(lambda heads: [_head_in(view, head, state.revision) for head in heads])
    _read(view, rows.HEAD, rows.HEAD_END, totals.add_rows, pause)
    _read(view, rows.REVISION, rows.revision_row(state.revision + 1, 0), totals.add_records, pause)
    if difference := totals.difference_of_keys(stored_digest(view.get(rows.DIGEST), state)):
        raise view.report_corruption(difference, DAMAGED_KEYS_ADVICE)


def _head_in(view: View, row: bytes, revision: int) -> bytes | None:
    """Return a head, but ask the key's history first: a seek to a deleted row steps over all that follow it."""
    key = row[len(rows.HEAD) :]
    start, end = rows.history_row(key, revision + 1, 0) + b"\0", prefix_end(rows.history_prefix(key))
    for _, deletion_mark in view.rows(start, end, 1):
        return None if deletion_mark else view.get(row)
    return None


def _read(
    view: View, low: bytes, high: bytes, add: Callable[[list[tuple[bytes, bytes]]], None], pause: Callable[[], None]
) -> None:
    while chunk := view.rows(low, high, _STEP_ROWS, _STEP_BYTES):
        add(chunk)
        low = chunk[-1][0] + b"\0"
        pause()
