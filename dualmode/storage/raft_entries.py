"""The encoding of Raft entries (`raftpb.Entry`), shared by the write-ahead log and the peer protocol.

    Entry { Type = 1, Term = 2, Index = 3, Data = 4 }       proto2: integers are always present, empty data is not

An entry is encoded once. The first user caches the bytes in `encoded`, and a follower caches the bytes that it
received. They duplicate the entry's data, so `drop_cached_encodings` drops them once the entry is in the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

from dualmode.runtime.varints import varint

#: The tags of an entry.
_TYPE: Final = b"\x08"
_TERM: Final = b"\x10"
_INDEX: Final = b"\x18"
ENTRY_DATA: Final = b"\x22"
_NORMAL_TYPE: Final = _TYPE + b"\x00"


class EntryLike(Protocol):
    """The attributes of a Raft entry that encoding needs."""

    #: The cached encoding, or b"" if there is none.
    encoded: bytes

    @property
    def type(self) -> Any: ...
    @property
    def term(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def data(self) -> bytes: ...


def encode_entry(entry: EntryLike) -> bytes:
    """Serialize one entry of any type."""
    data = entry.data
    head = b"".join((_TYPE, varint(int(entry.type)), _TERM, varint(entry.term), _INDEX, varint(entry.index)))
    return b"".join((head, ENTRY_DATA, varint(len(data)), data)) if data else head


def encode_entries(entries: Sequence[EntryLike], keeps: bool = True) -> list[bytes]:
    """Serialize entries, using their cached encodings and, if `keeps`, caching new ones.

    This is a hot path. It reuses the encoded type and term, which most entries of a batch share.
    """
    term_of = -1
    head = b""
    found: list[bytes] = []
    for entry in entries:
        encoded = entry.encoded
        if not encoded:
            data = entry.data
            if not data or entry.type:
                encoded = encode_entry(entry)
            else:
                if entry.term != term_of:
                    term_of = entry.term
                    head = _NORMAL_TYPE + _TERM + varint(term_of) + _INDEX
                encoded = b"".join((head, varint(entry.index), ENTRY_DATA, varint(len(data)), data))
            if keeps:
                entry.encoded = encoded
        found.append(encoded)
    return found


def drop_cached_encodings(entries: Sequence[EntryLike]) -> None:
    """Drop the cached encodings of logged entries. They are encoded again for the rare peer that still needs them."""
    for entry in entries:
        entry.encoded = b""
