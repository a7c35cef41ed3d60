"""A comparison of the records that a snapshot copies with the store's digest, which reads no record again.

A block's checksum does not show damage from before the block was written. The digest does, for the records of live
keys. The history rows tell which those are. They are read alongside the records but much faster, so that a snapshot
does not begin with a long silence. Until they have been read, each record takes a seek.
"""

from __future__ import annotations

from typing import Final

from dualmode.storage.failures import DAMAGED_KEYS_ADVICE
from dualmode.storage.mvcc import history, keyvalue, rows
from dualmode.storage.mvcc.digest import Digest, checksum_of, stored_digest
from dualmode.storage.mvcc.revision_flags import RevisionFlags
from dualmode.storage.view import View

#: The history rows that are read for each record, and the most in one step.
_ROWS_PER_RECORD: Final = 16
_STEP_ROWS: Final = 512


class DigestCheck:
    """The check of one view. `add` all its records, call `step` in between while it returns True, and then `finish`.

    It does nothing if the store has no digest yet. It reads through the view's twin if there is one.
    """

    def __init__(self, view: View, state: rows.StoreState) -> None:
        self._view = view.twin or view
        self._revision = state.revision
        self._stored = stored_digest(view.get(rows.DIGEST), state)
        self._found = Digest()
        self._is_newest = RevisionFlags(state.record_count)
        #: The next history row, or None once all have been read.
        self._position: bytes | None = rows.HISTORY
        self._last_prefix = b""
        self._due_rows = 0

    def add(self, records: list[tuple[bytes, bytes]]) -> None:
        """Take records with their keys in etcd's bucket `key`."""
        if not self._stored.is_complete:
            return
        self._due_rows += _ROWS_PER_RECORD * len(records)
        total = 0
        for name, record in records:
            main, sub, is_delete = rows.revision_of(rows.REVISION + name)
            if is_delete:
                continue
            is_live = self._is_newest.get(main, sub) if self._position is None else None
            if is_live is None:
                is_live = history.version_at(self._view, keyvalue.key_of(record), self._revision) == (main, sub, False)
            if is_live:
                total += checksum_of(record)
        self._found.add(total)

    def step(self) -> bool:
        """Read some history rows, or return False if none are due."""
        if self._position is None or self._due_rows <= 0:
            return False
        self._due_rows -= _STEP_ROWS
        chunk = self._view.rows(self._position, rows.HISTORY_END, _STEP_ROWS)
        for row, mark in chunk:
            prefix, main, sub = rows.history_of(row)
            if main <= self._revision:
                if not mark:
                    self._is_newest.add(main, sub, prefix != self._last_prefix)
                self._last_prefix = prefix
        self._position = chunk[-1][0] + b"\0" if len(chunk) == _STEP_ROWS else None
        return True

    def finish(self) -> None:
        """Raise `CorruptionError` unless the records of the live keys add up to the digest."""
        if self._stored.is_complete and self._found.value != self._stored.value:
            raise self._view.report_corruption(
                "the keys in a snapshot do not match the store's digest", DAMAGED_KEYS_ADVICE
            )
