"""The rules that tell a write torn by a crash, which is cut off, from corruption, which refuses the start.

A crash leaves sectors of an unsynced write unwritten, and those are zero in a preallocated file; or the file ends
early. Following etcd, a damaged record can therefore be torn if one of its 512-byte sectors is all zeros or if it
extends past the end of the file. Three more rules protect acknowledged entries:

- Padding does not count as a zero sector.
- A wrong length field in front of an intact record is a flipped bit. The exception is a zero length field at the very
  end of a sector: the crash may have left out only that sector.
- Only the last write can be torn, so damage is corruption if intact records show that a later sync completed.
"""

from __future__ import annotations

from google_crc32c import extend as extend_crc

from dualmode.errors import StorageError
from dualmode.runtime.varints import read_varint
from dualmode.storage.wal.records import (
    CRC,
    CRC_TAG,
    DATA_TAG,
    ENTRY,
    ENTRY_START,
    LENGTH_FIELD,
    SECTOR_BYTES,
    STATE,
    TYPE_TAG,
)
from dualmode.storage.wal.scan import Damage, chained_crc, decode_entry, is_zero, read_frame


def is_torn(segment: bytes, damage: Damage, running_crc: int, committed: int = 0) -> bool:
    """Return whether a crash can explain `damage` in the last segment.

    `running_crc` is the checksum and `committed` the commit index before the damaged frame.
    """
    return _looks_unwritten(segment, damage, running_crc) and not _has_later_sync(segment, damage, committed)


def _has_later_sync(segment: bytes, damage: Damage, committed: int) -> bool:
    """Return whether intact records after the damage prove that it had been synced."""
    position = segment.find(ENTRY_START, damage.record_end or damage.offset + 8)
    while position >= 0:
        if position % 8 == 0:
            is_proof, end = _follow_chain(segment, position - 8, committed)
            if is_proof:
                return True
            position = max(position, end)
        position = segment.find(ENTRY_START, position + 1)
    return False


def _follow_chain(segment: bytes, offset: int, committed: int) -> tuple[bool, int]:
    """Return whether the intact records from `offset` on span a sync, and the offset at which the search stopped.

    An append writes its entries and then its hard state, and is synced before the next one starts. The sequence entry,
    hard state, entry therefore spans a sync. The first record's checksum cannot be verified, but it seeds the chain.
    """
    crc: int | None = None
    has_state = False
    try:
        while offset + 8 <= len(segment):
            record = read_frame(segment, offset, LENGTH_FIELD.unpack_from(segment, offset)[0])
            crc = record.crc if crc is None else chained_crc(record, crc)
            if record.type == ENTRY:
                if record.data is None or decode_entry(record).index <= committed:
                    # A stored value can contain bytes that look like records. This log would not repeat a committed
                    # entry, so these records are not its own.
                    break
                if has_state:
                    return True, offset
            elif record.type == STATE:
                has_state = True
            offset = record.end
    except Damage:
        pass
    return False, offset


def _looks_unwritten(segment: bytes, damage: Damage, running_crc: int) -> bool:
    offset = damage.offset
    end = damage.record_end
    # The length field is invalid, so the record's end is unknown. Only the sector that holds the field is examined.
    if end is None:
        end = offset - offset % SECTOR_BYTES + SECTOR_BYTES
        if offset + 8 == end and is_zero(segment, offset, end):
            return True
        if _is_intact_record(segment, offset + 8, running_crc):
            return False
        return _has_zero_sector(segment, offset, end) or _has_zero_sector(segment, offset + 8, end)
    if _is_intact_record(segment, offset + 8, running_crc):
        return False
    return end >= len(segment) or _has_zero_sector(segment, offset + 8, end)


def _has_zero_sector(segment: bytes, start: int, end: int) -> bool:
    end = min(end, len(segment))
    while start < end:
        sector_end = min(start - start % SECTOR_BYTES + SECTOR_BYTES, end)
        if is_zero(segment, start, sector_end):
            return True
        start = sector_end
    return False


def _is_intact_record(segment: bytes, start: int, running_crc: int) -> bool:
    """Return whether a record with a valid checksum starts at `start`, whatever its length field says."""
    window = segment[start : start + 32]
    if len(window) < 4 or window[0] != TYPE_TAG or window[2] != CRC_TAG:
        return False
    try:
        crc, position = read_varint(window, 3)
        if window[1] == CRC:
            return crc == running_crc
        if window[position] != DATA_TAG:
            return False
        length, position = read_varint(window, position + 1)
    except (StorageError, IndexError):
        return False
    data = segment[start + position : start + position + length]
    return len(data) == length and extend_crc(running_crc, data) == crc
