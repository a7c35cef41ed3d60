"""Rows that note which large record a change has replaced, so that a compaction need neither find nor read it.

    "P", main revision of the change (8), user key   ->   main (8), sub (8) and size (4) of the replaced record

A row states which record the key had *before* that revision. That stays true if the revision is abandoned and another
takes its number, even under a release that does not know these rows. Any of them may be missing.
"""

from __future__ import annotations

import struct
from typing import Final

from dualmode.storage.backend import Backend
from dualmode.storage.engines.interface import Batch
from dualmode.storage.mvcc import large_records, rows

_NOTE: Final = struct.Struct(">QQI")


def row_of(main: int, key: bytes) -> bytes:
    """Return the key of the row for a change of `key` at revision `main`."""
    return rows.REPLACED + main.to_bytes(8, "big") + key


def note_of(main: int, head: bytes | None, size_bytes: int) -> bytes:
    """Return the row's value for replacing `head` at revision `main`, or b"" if no row is due.

    `size_bytes` is the size of the head's record, or 0 if that is unknown.
    """
    if head is None or not size_bytes or not large_records.is_reference(head):
        return b""
    replaced_main, replaced_sub = large_records.revision_of(head)
    return _NOTE.pack(replaced_main, replaced_sub, size_bytes) if replaced_main < main else b""


def find(backend: Backend, main: int, key: bytes) -> tuple[bytes, int] | None:
    """Return the revision row and the size of the record that `key` had before revision `main`, if they were noted."""
    note = backend.get(row_of(main, key))
    if note is None:
        return None
    replaced_main, replaced_sub, size_bytes = _NOTE.unpack(note)
    return rows.revision_row(replaced_main, replaced_sub), size_bytes


def exist(backend: Backend, first_main: int, last_main: int) -> bool:
    """Return whether any revision from `first_main` to `last_main`, inclusive, has a row."""
    return bool(backend.rows(row_of(first_main, b""), row_of(last_main + 1, b""), limit=1))


def remove_through(backend: Backend, batch: Batch, last_main: int) -> bool:
    """Add a range deletion of the rows up to revision `last_main` to `batch`, and return whether there are any."""
    end = row_of(last_main + 1, b"")
    first = backend.rows(rows.REPLACED, end, limit=1)
    if first:
        batch.delete_range(first[0][0], end)  # Range deletions that overlap are costly.
    return bool(first)
