"""The encoding of the write-ahead log in etcd's format: frames, records and their checksum chain.

    segment = frame*  zeros
    frame   = length field (8, little-endian), record, 0 to 7 zeros that align the next frame to 8 bytes
    length  = n, or (0x80 | padding) << 56 | n if there is padding; 0 where nothing has been written
    record  = walpb.Record { type = 1, crc = 2, data = 3 }, proto2: integers are always present

`crc` is the CRC-32C of the data of all records so far. Each segment starts with a record of type CRC that carries the
value over from the previous one. The checksum does not cover types and lengths, so the reader (`scan.py`) accepts only
the exact bytes that an encoder produces, and only numbers that are plausible for a Raft log.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import google_crc32c

from dualmode.runtime.varints import LOW_BITS, SMALL, varint
from dualmode.storage.raft_entries import EntryLike, encode_entries

METADATA: Final = 1
ENTRY: Final = 2
STATE: Final = 3
CRC: Final = 4
SNAPSHOT: Final = 5

#: The tags of a record.
TYPE_TAG: Final = 0x08
CRC_TAG: Final = 0x10
DATA_TAG: Final = 0x1A
_DATA: Final = bytes((DATA_TAG,))
#: The first bytes of an entry's record, up to its checksum.
ENTRY_START: Final = bytes((TYPE_TAG, ENTRY, CRC_TAG))
#: The tags of a hard state and of a snapshot.
_STATE_TERM: Final = b"\x08"
_STATE_VOTE: Final = b"\x10"
_STATE_COMMIT: Final = b"\x18"
_SNAPSHOT_INDEX: Final = b"\x08"
_SNAPSHOT_TERM: Final = b"\x10"
SNAPSHOT_CONF_STATE: Final = b"\x1a"

#: Extends a CRC-32C by more data.
extend_crc: Final[Callable[[int, bytes], int]] = google_crc32c.extend

#: The unit that a disk writes atomically. A torn record lacks at least one sector.
SECTOR_BYTES: Final = 512

LENGTH_FIELD: Final = struct.Struct("<Q")
_PADDING: Final = tuple(bytes(size) for size in range(8))


def length_field(size: int) -> bytes:
    """Return the length field of the frame for a record of `size` bytes."""
    padding = -size & 7
    return LENGTH_FIELD.pack((0x80 | padding) << 56 | size if padding else size)


#: Length fields are precomputed for records below this size, which most are.
_SHORT_BYTES: Final = 1024
_LENGTHS: Final = tuple(length_field(size) for size in range(_SHORT_BYTES))

HardState = tuple[int, int, int]  # Term, vote and commit index.


@dataclass(slots=True)
class LogEntry:
    """A Raft entry (`raftpb.Entry`) read from the log."""

    type: int
    term: int
    index: int
    data: bytes
    #: The cached encoding; see `storage.raft_entries`.
    encoded: bytes = field(default=b"", compare=False, repr=False)


def encode_hard_state(state: HardState) -> bytes:
    """Serialize `raftpb.HardState { term = 1, vote = 2, commit = 3 }`."""
    term, vote, commit = state
    return _term_and_vote(term, vote) + varint(commit)


@lru_cache(maxsize=4)  # these change only with elections, the commit index with every write
def _term_and_vote(term: int, vote: int) -> bytes:
    return _STATE_TERM + varint(term) + _STATE_VOTE + varint(vote) + _STATE_COMMIT


def encode_snapshot(index: int, term: int, conf_state: bytes | None) -> bytes:
    """Serialize `walpb.Snapshot { index = 1, term = 2, conf_state = 3 }`. etcd 3.4 has no conf_state."""
    encoded = _SNAPSHOT_INDEX + varint(index) + _SNAPSHOT_TERM + varint(term)
    return encoded if conf_state is None else encoded + SNAPSHOT_CONF_STATE + varint(len(conf_state)) + conf_state


def frame(record_type: int, crc: int, data: bytes | None) -> bytes:
    """Return the frame for one record. `crc` must already cover `data`."""
    record = bytes((TYPE_TAG, record_type, CRC_TAG)) + varint(crc)
    if data is not None:
        record += _DATA + varint(len(data)) + data
    size = len(record)
    return length_field(size) + record + _PADDING[-size & 7]


class Encoder:
    """An encoder of frames that maintains the running checksum."""

    def __init__(self, crc: int = 0) -> None:
        self.crc = crc

    def record(self, record_type: int, data: bytes | None) -> bytes:
        """Return the frame for one record."""
        if data is not None:
            self.crc = extend_crc(self.crc, data)
        return frame(record_type, self.crc, data)

    def entries(self, entries: Sequence[EntryLike]) -> list[bytes]:
        """Return the frames for `entries` as chunks to be joined. This hot path inlines `record` and `frame`."""
        chunks: list[bytes] = []
        crc = self.crc
        lengths = _LENGTHS
        for body in encode_entries(entries):
            crc = extend_crc(crc, body)
            length = len(body)
            if crc >= 0x1000_0000 and length < 0x4000:  # the usual case: varints of 5 and at most 2 bytes
                low, middle, high = LOW_BITS[crc & 0x3FFF], LOW_BITS[crc >> 14 & 0x3FFF], SMALL[crc >> 28]
                head = b"%b%b%b%b%b%b" % (ENTRY_START, low, middle, high, _DATA, SMALL[length])
            else:
                head = ENTRY_START + varint(crc) + _DATA + varint(length)
            size = len(head) + length
            chunks += (lengths[size] if size < _SHORT_BYTES else length_field(size), head, body, _PADDING[-size & 7])
        self.crc = crc
        return chunks

    def segment_head(self, metadata: bytes, state: HardState | None) -> bytes:
        """Return the start of a segment: the running checksum, the metadata and the last hard state, if any."""
        head = frame(CRC, self.crc, None) + self.record(METADATA, metadata)
        if state is not None:
            head += self.record(STATE, encode_hard_state(state))
        return head


def segment_name(sequence: int, index: int) -> str:
    """Return the file name for a segment's sequence number and the first log index that it may contain."""
    return f"{sequence:016x}-{index:016x}.wal"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """Return the sequence number and first index in a segment's file name, or None for any other name."""
    if len(name) != 37 or name[16] != "-" or not name.endswith(".wal"):
        return None
    try:
        return int(name[:16], 16), int(name[17:33], 16)
    except ValueError:
        return None
