"""The state that a log's records add up to: metadata, the last hard state and the entries after a snapshot.

An entry replaces the one with the same index and all later ones, as when a new leader overwrites a follower's log.
"""

from __future__ import annotations

from collections.abc import Callable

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
    ScannedRecord,
    chained_crc,
    decode_entry,
    decode_hard_state,
    decode_snapshot,
    has_membership,
    scan,
)


class Replay:
    """The state of a log, built by passing its segments to `take` in order."""

    def __init__(
        self,
        snapshot_index: int = 0,
        snapshot_term: int = 0,
        keep_entries: bool = True,
        keeps_data: Callable[[LogEntry], bool] | None = None,
    ) -> None:
        """The entries that `keeps_data` rejects are kept without their data, which saves memory."""
        self.snapshot_index = snapshot_index
        #: The caller's value is overridden by the entry at `snapshot_index`, if the log still has it.
        self.snapshot_term = snapshot_term
        self.metadata: bytes | None = None
        self.hard_state: HardState | None = None
        self.entries: list[LogEntry] = []  # Consecutive, starting at `snapshot_index` + 1.
        self.snapshots: list[tuple[int, int]] = []  # The index and term of every snapshot record.
        #: The newest snapshot that was committed when it was recorded, with its members. The store had reached it.
        self.stored_index = 0
        self.crc: int | None = None  # The running checksum, or None before the first record.
        self.last_index = 0
        self.end = 0  # The offset at which the intact records of the latest segment end.
        self.synced_end = 0  # An offset that was synced before the last append; see `tail.py`.
        self._state_end = 0
        self.head_complete = False  # Whether the latest segment has its checksum and metadata records.
        self._keep_entries = keep_entries
        self._keeps_data = keeps_data
        #: The checksums before and after a misplaced snapshot record; see `_crc_after_misplaced`.
        self._misplaced: tuple[int, int] | None = None
        #: Whether an entry has been read. A snapshot record does not constrain the first entry's index: it is written
        #: after a flush of the store, so it may be older than its segment.
        self._has_entries = False

    def take(self, segment: bytes) -> None:
        """Apply one segment's records. Raises `Damage`, after applying all records before its offset."""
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

    def _chained(self, record: ScannedRecord) -> int:
        """Return the running checksum after `record`. Raises `Damage`."""
        try:
            return chained_crc(record, self.crc)
        except Damage:
            crc = self._crc_after_misplaced(record)
            if crc is None:
                raise
            return crc

    def _crc_after_misplaced(self, record: ScannedRecord) -> int | None:
        """Return the running checksum if the mismatch comes from a known bug of the first release, or else None.

        That release could record a snapshot while it started a new segment. The record is at the end of the old
        segment, with the checksum that it would have after the new segment's head, and later records continue from
        there. No data is missing.
        """
        running, data = self.crc, record.data
        if record.type == SNAPSHOT and running is not None and data and self.metadata is not None and self.hard_state:
            head = extend_crc(extend_crc(running, self.metadata), encode_hard_state(self.hard_state))
            if extend_crc(head, data) == record.crc:
                self._misplaced = running, record.crc
                return record.crc
        if self._misplaced is None:
            return None
        before, after = self._misplaced
        if record.type == CRC:
            return before if record.crc == before else None
        self._misplaced = None
        return record.crc if data is not None and extend_crc(after, data) == record.crc else None

    def _take(self, record: ScannedRecord) -> None:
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
            if self.hard_state is not None and index <= self.hard_state[2] and has_membership(record):
                self.stored_index = max(self.stored_index, index)
            if index == self.snapshot_index and term != self.snapshot_term and has_membership(record):
                self._restart_after(index, term)

    def _restart_after(self, index: int, term: int) -> None:
        """Discard the entries that a snapshot from the leader has overruled with another term at `index`.

        This does not apply to a member's records of its own snapshots. They add no information, and the first release
        could write them with the wrong term.
        """
        self.snapshot_term = term
        self.entries.clear()
        self.last_index = index

    def _plausible_state(self, state: HardState) -> HardState:
        """Return `state`, but with the previous commit index if its own is beyond the end of the log.

        The first release, when stopped on a full disk, could record a commit index for entries that it had not written.
        """
        term, vote, commit = state
        # A hard state that precedes the first entry refers to entries in earlier segments. It cannot be checked, so it
        # is accepted.
        if commit <= self.last_index or not self._has_entries:
            return state
        return term, vote, self.hard_state[2] if self.hard_state else 0

    def _take_entry(self, entry: LogEntry, record: ScannedRecord) -> None:
        if self._has_entries and entry.index > self.last_index + 1:
            raise Damage(record.offset, f"entry {entry.index} follows entry {self.last_index}", record.end)
        self._has_entries = True
        self.last_index = entry.index
        if entry.index == self.snapshot_index:
            self.snapshot_term = entry.term
        if entry.index <= self.snapshot_index:
            # This entry replaces an earlier one at or before the snapshot. All collected entries followed that one, so
            # they are replaced too.
            self.entries.clear()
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
        if self._keeps_data is not None and not self._keeps_data(entry):
            entry = LogEntry(entry.type, entry.term, entry.index, b"")
        entries.append(entry)
