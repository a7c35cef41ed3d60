"""A checksum of all live keys that each write updates, so that members can compare their keys without reading them.

The digest at a revision is the sum of the CRC-32C of every live KeyValue, which includes its revisions, version and
lease. Unlike HashKV it depends neither on compactions nor on how a member got its data, and it does not cover
overwritten versions. It describes what was written; the engine's block checksums protect that afterwards.

Its row names the revision that it describes. A store that 0.3.0 or earlier wrote last can have a stale row.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.view import View

#: A step stops after reading this many bytes of records.
_STEP_BYTES: Final = 1024 * 1024
_MASK: Final = (1 << 56) - 1
_ROW: Final = struct.Struct(">QQ")
_pack_row: Final[Callable[[int, int], bytes]] = _ROW.pack
#: Returns the amount that a KeyValue adds to a digest.
checksum_of: Final[Callable[[bytes], int]] = large_records.checksum_of


class Digest:
    """The digest of a store. Unless it `is_complete`, `value` lacks the keys that the store was opened with."""

    __slots__ = ("is_complete", "value")

    def __init__(self, value: int = 0, is_complete: bool = True) -> None:
        self.value = value
        self.is_complete = is_complete

    def replace(self, previous: bytes | None, kv: bytes | None) -> None:
        """Record that a key's KeyValue changed from `previous` to `kv`, where None means absent."""
        added = 0 if kv is None else checksum_of(kv)
        self.value = (self.value + (added if previous is None else added - checksum_of(previous))) & _MASK

    def remove(self, heads: list[bytes]) -> None:
        """Record that keys were deleted, given their KeyValues or references with a summary."""
        if large_records.has_references(heads):
            self.add(-sum([large_records.summary_of(head)[0] for head in heads]))
        else:
            self.add(-sum(map(checksum_of, heads)))

    def add(self, difference: int) -> None:
        """Add the value of another digest, or a difference between two."""
        self.value = (self.value + difference) & _MASK

    def encode(self, revision: int) -> bytes:
        """Return the value of the digest row of a store at `revision`."""
        return _pack_row(revision, self.value)


def stored_digest(row: bytes | None, state: rows.StoreState) -> Digest:
    """Return the digest in `row` if that describes a store in `state`, and otherwise one that has to be completed."""
    if row is not None and len(row) == _ROW.size:
        revision, value = _ROW.unpack(row)
        if revision == state.revision:
            return Digest(value)
    return Digest(0, is_complete=state.record_count == 0)


class KeysRun:
    """The computation of a view's `digest` from all its keys. Call `step` until it returns True."""

    def __init__(self, view: View) -> None:
        self.digest = Digest()
        self._view = view
        self._heads = view.scan(rows.HEAD, rows.HEAD_END)

    def step(self, budget_rows: int) -> bool:
        """Read up to `budget_rows` keys, and return whether the digest is complete."""
        budget_bytes = _STEP_BYTES
        while budget_rows > 0 and budget_bytes > 0:
            head = next(self._heads, None)
            if head is None:
                return True
            kv = large_records.record_of(self._view, head[1])
            self.digest.replace(None, kv)
            budget_rows -= 1
            budget_bytes -= len(kv)
        return False


class UndoRun:
    """The computation of the `digest` at an earlier revision, by undoing the changes since.

    `view` must have a twin, be at `current` with the digest `value`, and not be compacted beyond `revision`. The digest
    is left incomplete if there are more than `max_changes` changes.
    """

    def __init__(self, view: View, current: int, value: int, revision: int, max_changes: int) -> None:
        twin = view.twin
        assert twin is not None
        self.digest = Digest(value, is_complete=False)
        self._view = view
        self._lookups = twin
        self._next_row = rows.revision_row(revision + 1, 0)
        self._end_row = rows.revision_row(current + 1, 0)
        self._changes_left = max_changes

    def step(self, budget_rows: int) -> bool:
        """Undo up to `budget_rows` changes, and return whether the run is over."""
        budget_bytes = _STEP_BYTES
        taken = self._view.rows(self._next_row, self._end_row, budget_rows, _STEP_BYTES)
        for row, record in taken:
            main, sub, is_delete = rows.revision_of(row)
            previous = self._replaced_by(keyvalue.key_of(record), main, sub)
            self.digest.replace(None if is_delete else record, previous)
            self._next_row = row + b"\0"
            self._changes_left -= 1
            budget_bytes -= len(previous or b"")
            if budget_bytes <= 0:
                break
        self.digest.is_complete = not taken
        return not taken or self._changes_left < 0

    def _replaced_by(self, key: bytes, main: int, sub: int) -> bytes | None:
        """Return the KeyValue that `key` had just before its change at (main, sub), or None if it did not exist."""
        start, end = rows.history_row(key, main, sub) + b"\0", prefix_end(rows.history_prefix(key))
        for row, mark in self._lookups.rows(start, end, 1):
            return None if mark else self._lookups.get(rows.revision_row_of(row))
        return None
