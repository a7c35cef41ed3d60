"""Decides: what the segments of a log add up to: metadata, the last hard state, and the entries behind a snapshot.

An entry replaces the one of the same index and everything behind it, as a follower does when a new leader overrules it.
"""

from __future__ import annotations

from dualmode.storage.wal.records import (
    CRC,
    ENTRY,
    METADATA,
    SNAPSHOT,
    STATE,
    HardState,
    LogEntry,
    encode_hard_state,
    extend_crc,
)
from dualmode.storage.wal.scan import (
    Damage,
    Record,
    chained_crc,
    decode_entry,
    decode_hard_state,
    decode_snapshot,
    names_members,
    scan,
)


class Replay:
    """Takes segments in order; afterwards its attributes say what they hold."""

    def __init__(self, snapshot_index: int = 0, snapshot_term: int = 0, keep_entries: bool = True) -> None:
        self.snapshot_index = snapshot_index
        #: The entry itself knows better than who asks, if it is still there.
        self.snapshot_term = snapshot_term
        self.metadata: bytes | None = None
        self.hard_state: HardState | None = None
        self.entries: list[LogEntry] = []  #: with indexes snapshot_index + 1, + 2, ...
        self.snapshots: list[tuple[int, int]] = []  #: (index, term) of every snapshot record
        #: The newest snapshot that was committed when it was recorded, with its members. The store had reached it.
        self.stored_index = 0
        self.crc: int | None = None  #: running checksum; None until the first record of the first segment
        self.last_index = 0
        self.end = 0  #: where the records of the segment taken last end
        self.synced_end = 0  #: up to where they had been synced before the last of them were written (`tail.py`)
        self._state_end = 0
        self.head_complete = False  #: whether that segment has its checksum and metadata records
        self._keep_entries = keep_entries
        #: The checksums before and behind a record that stands where it does not belong.
        self._misplaced: tuple[int, int] | None = None
        #: An entry has been taken. Before, a snapshot record says nothing about the first one: it may be older than the
        #: segment that it stands in, as it is written when the store has flushed.
        self._has_begun = False

    def take(self, segment: bytes) -> None:
        """Takes one segment. Raises `Damage`; everything before its offset (which is `end` then) has been taken."""
        self.end = self.synced_end = self._state_end = 0
        self.head_complete = False
        for record in scan(segment):
            if (record.offset == 0) != (record.type == CRC):
                raise Damage(record.offset, "misplaced or missing checksum record", record.end)
            crc = self._chained(record)
            if record.type not in (CRC, METADATA) and not self.head_complete:
                raise Damage(record.offset, "the segment does not begin with metadata", record.end)
            self._take(record)
            self.crc = crc
            self.end = record.end

    def _chained(self, record: Record) -> int:
        """The running checksum behind this record. Raises `Damage`."""
        try:
            return chained_crc(record, self.crc)
        except Damage:
            crc = self._past_misplaced(record)
            if crc is None:
                raise
            return crc

    def _past_misplaced(self, record: Record) -> int | None:
        """Up to dualmode 0.1 a snapshot could be noted while the log was cut. Its record stands at the end of the old
        segment, with the checksum that it would have behind the head of the new one, and what follows goes on from
        there. Nothing is missing; None where something else is wrong."""
        running, data = self.crc, record.data
        if record.type == SNAPSHOT and running is not None and data and self.metadata is not None and self.hard_state:
            head = extend_crc(extend_crc(running, self.metadata), encode_hard_state(self.hard_state))
            if extend_crc(head, data) == record.crc:
                self._misplaced = running, record.crc
                return record.crc
        if self._misplaced is None:
            return None
        before, behind = self._misplaced
        if record.type == CRC:
            return before if record.crc == before else None
        self._misplaced = None
        return record.crc if data is not None and extend_crc(behind, data) == record.crc else None

    def _take(self, record: Record) -> None:
        if record.type == CRC:
            return
        if record.type == METADATA:
            if self.metadata is not None and record.data != self.metadata:
                raise Damage(record.offset, "metadata differs from that of earlier segments", record.end)
            self.metadata = record.data
            self.head_complete = True
        elif record.type == ENTRY:
            self._take_entry(decode_entry(record), record)
        elif record.type == STATE:
            state = decode_hard_state(record)
            if self.hard_state is not None and state[0] < self.hard_state[0]:
                raise Damage(record.offset, "the term of the hard state decreases", record.end)
            self.hard_state = self._plausible_state(state)
            self.synced_end, self._state_end = self._state_end, record.end
        else:
            index, term = decode_snapshot(record)
            self.snapshots.append((index, term))
            self.last_index = max(self.last_index, index)
            if self.hard_state is not None and index <= self.hard_state[2] and names_members(record):
                self.stored_index = max(self.stored_index, index)
            if index == self.snapshot_index and term != self.snapshot_term and names_members(record):
                self._restart_after(index, term)

    def _restart_after(self, index: int, term: int) -> None:
        """A snapshot came from the leader, which had another entry at this index than the log: neither that one nor
        those behind it count any more. (What a member notes of its own snapshots says nothing new, and up to dualmode
        0.1 it could have the wrong term.)"""
        self.snapshot_term = term
        self.entries.clear()
        self.last_index = index

    def _plausible_state(self, state: HardState) -> HardState:
        """Up to dualmode 0.1 a member that was stopped on a full disk noted a commit index that speaks of entries for
        which there had been no room. What is committed among the others is only known from before."""
        term, vote, commit = state
        if commit <= self.last_index or not self._has_begun:  # else it speaks of earlier segments
            return state
        return term, vote, self.hard_state[2] if self.hard_state else 0

    def _take_entry(self, entry: LogEntry, record: Record) -> None:
        if self._has_begun and entry.index > self.last_index + 1:
            raise Damage(record.offset, f"entry {entry.index} follows entry {self.last_index}", record.end)
        self._has_begun = True
        self.last_index = entry.index
        if entry.index == self.snapshot_index:
            self.snapshot_term = entry.term
        if entry.index <= self.snapshot_index:
            self.entries.clear()  # all of them stood behind the one that this replaces
            return
        if not self._keep_entries:
            return
        keep = entry.index - self.snapshot_index - 1
        entries = self.entries
        if keep > len(entries):
            raise Damage(
                record.offset, f"the entries between the store and entry {entry.index} are missing", record.end
            )
        if keep < len(entries):
            del entries[keep:]
        if entries and entries[-1].term > entry.term:
            raise Damage(record.offset, f"entry {entry.index} has an older term than the one before it", record.end)
        entries.append(entry)
