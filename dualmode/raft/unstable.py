"""The part of the log that is not yet known to be on disk.

Entries, and possibly a snapshot before them, stay here until their write is acknowledged. Those below `in_progress`
have been handed out in a Ready and are being written; the others have yet to be handed out.
"""

from __future__ import annotations

from dualmode.raft.errors import fatal
from dualmode.raft.types import Entry, Logger, Snapshot


class Unstable:
    """The unstable tail of a log. `offset` is the index of its first entry, even while it is empty."""

    __slots__ = ("entries", "in_progress", "logger", "offset", "snapshot", "snapshot_in_progress")

    def __init__(self, offset: int, logger: Logger) -> None:
        self.offset = offset
        self.in_progress = offset
        self.entries: list[Entry] = []
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False
        self.logger = logger

    def term(self, index: int) -> int | None:
        """Return the term of an unstable entry or of the unstable snapshot's index, or None if it is not here."""
        position = index - self.offset
        if 0 <= position < len(self.entries):
            return self.entries[position].term
        if position < 0 and self.snapshot is not None and self.snapshot.metadata.index == index:
            return self.snapshot.metadata.term
        return None

    def slice(self, low: int, high: int) -> list[Entry]:
        """Return a copy of the entries in [`low`, `high`), all of which must be unstable."""
        upper = self.offset + len(self.entries)
        if low > high:
            fatal(self.logger, f"invalid unstable.slice {low} > {high}")
        if low < self.offset or high > upper:
            fatal(self.logger, f"unstable.slice[{low},{high}) out of bound [{self.offset},{upper}]")
        return self.entries[low - self.offset : high - self.offset]

    def next_entries(self) -> list[Entry]:
        """Return the entries that have not been handed out yet."""
        return self.entries[self.in_progress - self.offset :]

    def next_snapshot(self) -> Snapshot | None:
        return None if self.snapshot_in_progress else self.snapshot

    def accept_in_progress(self) -> None:
        """Record that all entries and the snapshot have been handed out."""
        self.in_progress = self.offset + len(self.entries)
        if self.snapshot is not None:
            self.snapshot_in_progress = True

    def append(self, entries: list[Entry]) -> None:
        """Append `entries`, replacing any from the first of their indexes on."""
        first = entries[0].index
        if first == self.offset + len(self.entries):
            self.entries.extend(entries)
        elif first <= self.offset:
            self.logger.info(f"replace the unstable entries from index {first}")
            self.entries = list(entries)
            self.offset = self.in_progress = first
        else:
            self.logger.info(f"truncate the unstable entries before index {first}")
            self.entries[first - self.offset :] = entries
            self.in_progress = min(self.in_progress, first)

    def stable_to(self, index: int, term: int) -> None:
        """Drop the entries up to `index`, which are now on disk, provided that the one at `index` still has `term`."""
        known = self.term(index)
        if known is None:
            self.logger.info(f"entry at index {index} missing from unstable log; ignoring")
        elif index < self.offset:
            self.logger.info(f"entry at index {index} matched unstable snapshot; ignoring")
        elif known != term:
            self.logger.info(
                f"entry at (index,term)=({index},{term}) mismatched with entry at ({index},{known}) in unstable log; "
                "ignoring"
            )
        else:
            del self.entries[: index + 1 - self.offset]
            self.offset = index + 1
            self.in_progress = max(self.in_progress, self.offset)

    def stable_snapshot_to(self, index: int) -> None:
        """Drop the snapshot at `index`, which is now on disk, unless a newer one has replaced it."""
        if self.snapshot is not None and self.snapshot.metadata.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the tail with a snapshot from the leader."""
        self.offset = self.in_progress = snapshot.metadata.index + 1
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False
