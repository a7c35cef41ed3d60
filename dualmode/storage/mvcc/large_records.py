"""Decides: the head rows of large records: they say where the record is, at its revision, instead of holding it again.

    0x00, main (8), sub (8), user key

No KeyValue begins with 0x00. A record that is the newest of its key outlives every compaction, so what a head refers to
is there as long as the head is.
"""

from __future__ import annotations

from typing import Final

from dualmode import limits
from dualmode.storage.backend import Reader
from dualmode.storage.mvcc import rows

_MARK: Final = 0
_REVISION_END: Final = 17


class ManyLargeError(Exception):
    """More large records than whoever asked wants to have at once."""


def head_of(kv: bytes, main: int, sub: int, key: bytes) -> bytes:
    """What the head row of this record holds."""
    if len(kv) < limits.STORE_ONCE_BYTES:
        return kv
    return b"\x00%b%b%b" % (main.to_bytes(8, "big"), sub.to_bytes(8, "big"), key)


def is_reference(head: bytes) -> bool:
    """Whether it only says where the record is."""
    return head[0] == _MARK


def key_of(reference: bytes) -> bytes:
    """Whose head it is."""
    return reference[_REVISION_END:]


def record_of(backend: Reader, head: bytes) -> bytes:
    """The KeyValue of a head row. Raises `StorageError` when it is not where it should be."""
    if head[0] != _MARK:
        return head
    main, sub = int.from_bytes(head[1:9], "big"), int.from_bytes(head[9:_REVISION_END], "big")
    kv = backend.get(rows.revision_row(main, sub))
    if kv is None:
        raise backend.report_corruption(f"the newest record of a key, at revision {main}.{sub}, is missing")
    return kv


def _has_references(heads: list[bytes]) -> bool:
    """Whether there is one among them; it would be the smallest, since no record begins with so low a byte."""
    return bool(heads) and min(heads)[0] == _MARK


def records_of(backend: Reader, heads: list[bytes]) -> list[bytes]:
    """The same for many."""
    if not _has_references(heads):
        return heads
    return [head if head[0] != _MARK else record_of(backend, head) for head in heads]


def some_records_of(backend: Reader, heads: list[bytes], limit_bytes: int) -> list[bytes]:
    """The same, and no more once they have `limit_bytes`, as the heads themselves have no more."""
    if not _has_references(heads):
        return heads
    found: list[bytes] = []
    for head in heads:
        kv = record_of(backend, head)
        found.append(kv)
        limit_bytes -= len(kv)
        if limit_bytes <= 0:
            break
    return found
