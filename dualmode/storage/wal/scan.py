"""Strict decoding of the frames and records in a segment of the write-ahead log."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from google_crc32c import extend as extend_crc

from dualmode.errors import StorageError
from dualmode.runtime.varints import read_varint
from dualmode.storage.raft_entries import ENTRY_DATA
from dualmode.storage.wal.records import (
    CRC,
    CRC_TAG,
    DATA_TAG,
    LENGTH_FIELD,
    METADATA,
    SNAPSHOT,
    SNAPSHOT_CONF_STATE,
    TYPE_TAG,
    HardState,
    LogEntry,
)

#: No real term or index is this large, so a larger one indicates a flipped bit.
_PLAUSIBLE: Final = 1 << 56
_LENGTH_MASK: Final = (1 << 56) - 1
_ZEROS: Final = bytes(1 << 20)


class Damage(Exception):  # noqa: N818  # a finding, which leads to a repair or a CorruptionError
    """A frame at `offset` that no encoder could have written."""

    def __init__(self, offset: int, reason: str, record_end: int | None = None) -> None:
        super().__init__(reason)
        self.offset = offset
        self.reason = reason
        #: The end of the record according to its length field, or None if that is invalid too.
        self.record_end = record_end


class ScannedRecord(NamedTuple):
    """A decoded record, with the offsets at which its frame starts and ends."""

    offset: int
    end: int
    type: int
    crc: int
    data: bytes | None


def scan(segment: bytes) -> Iterator[ScannedRecord]:
    """Yield the records of a segment, without verifying their checksums. Raises `Damage`."""
    offset, size = 0, len(segment)
    while offset < size:
        if size - offset < 8:
            raise Damage(offset, "the file ends inside a length field", size)
        (length_field,) = LENGTH_FIELD.unpack_from(segment, offset)
        if length_field == 0:
            if not is_zero(segment, offset, size):
                raise Damage(offset, "non-zero bytes follow the end of the log")
            return
        record = read_frame(segment, offset, length_field)
        yield record
        offset = record.end


def read_frame(segment: bytes, offset: int, length_field: int) -> ScannedRecord:
    """Decode the frame at `offset`. Raises `Damage`."""
    length, padding = length_field & _LENGTH_MASK, length_field >> 56
    if padding:
        if not 0x81 <= padding <= 0x87:
            raise Damage(offset, "impossible length field")
        padding &= 7
    if length == 0 or -length & 7 != padding:
        raise Damage(offset, "impossible length field")
    end = offset + 8 + length
    if end > len(segment):
        raise Damage(offset, "the record extends past the end of the file", len(segment))
    record_type, crc, data = parse_record(segment[offset + 8 : end], offset, end)
    if not is_zero(segment, end, min(end + padding, len(segment))):  # the file may end in the padding
        raise Damage(offset, "the padding after a record is not zero", end)
    return ScannedRecord(offset, end + padding, record_type, crc, data)


def is_zero(segment: bytes | bytearray, start: int, end: int) -> bool:
    """Return whether the bytes in [start, end) are all zero."""
    for position in range(start, end, len(_ZEROS)):
        chunk = segment[position : min(end, position + len(_ZEROS))]
        if chunk != _ZEROS[: len(chunk)]:
            return False
    return True


def parse_record(record: bytes, offset: int, end: int) -> tuple[int, int, bytes | None]:
    """Return the type, checksum and data of a `walpb.Record`. Raises `Damage`. etcd 3.7 omits zero fields."""
    size = len(record)
    if size < 2 or record[0] != TYPE_TAG or not METADATA <= record[1] <= SNAPSHOT:
        raise Damage(offset, "unreadable record", end)
    try:
        crc, position = read_varint(record, 3) if size > 2 and record[2] == CRC_TAG else (0, 2)
        if position == size:
            return record[1], crc, None
        if record[position] != DATA_TAG:
            raise Damage(offset, "unreadable record", end)
        length, position = read_varint(record, position + 1)
    except (StorageError, IndexError):
        raise Damage(offset, "unreadable record", end) from None
    if position + length != size:
        raise Damage(offset, "unreadable record", end)
    return record[1], crc, record[position:]


def chained_crc(record: ScannedRecord, running: int | None) -> int:
    """Return the running checksum after `record`. Raises `Damage` if the record does not continue `running`.

    `running` is None for the first record that is read.
    """
    if record.type == CRC:
        if record.data is not None or (running is not None and record.crc != running):
            raise Damage(record.offset, "the checksum does not continue the previous segment", record.end)
        return record.crc
    if record.data is None or running is None:
        raise Damage(record.offset, "unreadable record", record.end)
    crc: int = extend_crc(running, record.data)
    if crc != record.crc:
        raise Damage(record.offset, "checksum mismatch", record.end)
    return crc


def decode_entry(record: ScannedRecord) -> LogEntry:
    """Decode a record of type ENTRY. Raises `Damage`."""
    assert record.data is not None
    numbers, position = _numbers(record, 3)
    data = record.data
    payload = b""
    if position != len(data):
        if data[position] != ENTRY_DATA[0]:
            raise Damage(record.offset, "unreadable entry", record.end)
        try:
            length, position = read_varint(data, position + 1)
        except (StorageError, IndexError):
            raise Damage(record.offset, "unreadable entry", record.end) from None
        payload = data[position:]
        if len(payload) != length:
            raise Damage(record.offset, "unreadable entry", record.end)
    entry_type, term, index = numbers
    if entry_type > 2 or term >= _PLAUSIBLE or not 0 < index < _PLAUSIBLE:
        raise Damage(record.offset, "impossible entry", record.end)
    return LogEntry(entry_type, term, index, payload)


def decode_hard_state(record: ScannedRecord) -> HardState:
    """Decode a record of type STATE into term, vote and commit index. Raises `Damage`."""
    assert record.data is not None
    (term, vote, commit), position = _numbers(record, 3)
    if position != len(record.data) or term >= _PLAUSIBLE or commit >= _PLAUSIBLE:
        raise Damage(record.offset, "impossible hard state", record.end)
    return term, vote, commit


def decode_snapshot(record: ScannedRecord) -> tuple[int, int]:
    """Decode a record of type SNAPSHOT into index and term. Raises `Damage`."""
    assert record.data is not None
    (index, term), position = _numbers(record, 2)
    if position != len(record.data) and record.data[position] != SNAPSHOT_CONF_STATE[0]:
        raise Damage(record.offset, "impossible snapshot record", record.end)
    if index >= _PLAUSIBLE or term >= _PLAUSIBLE:
        raise Damage(record.offset, "impossible snapshot record", record.end)
    return index, term


def has_membership(record: ScannedRecord) -> bool:
    """Return whether a SNAPSHOT record includes the membership, as those of received and restored snapshots do."""
    assert record.data is not None
    return _numbers(record, 2)[1] != len(record.data)


def _numbers(record: ScannedRecord, count: int) -> tuple[list[int], int]:
    """Decode the integer fields 1 to `count`, with 0 for omitted ones, and return them with the next offset."""
    data = record.data
    assert data is not None
    numbers: list[int] = []
    position = 0
    try:
        for field in range(1, count + 1):
            if position == len(data) or data[position] > field << 3:
                numbers.append(0)
                continue
            if data[position] != field << 3:
                raise Damage(record.offset, "unreadable record data", record.end)
            number, position = read_varint(data, position + 1)
            numbers.append(number)
    except (StorageError, IndexError):
        raise Damage(record.offset, "unreadable record data", record.end) from None
    return numbers, position
