"""A node's view of the replicated log: the stored entries, the unstable tail and three positions.

    stored entries | unstable entries
    ... applied <= applying <= commit <= last index

Entries up to `applying` have been handed to the application, and those up to `applied` have been reported as applied.
The size of the entries in between is limited, so handing out pauses when the application falls behind.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dualmode.raft.errors import Compacted, StorageUnready, Unavailable, fatal
from dualmode.raft.storage import MemoryStorage, Storage
from dualmode.raft.types import NO_LIMIT, Entry, Logger, Snapshot, entries_size, limit_size
from dualmode.raft.unstable import Unstable

#: The size of the pages in which the log is scanned. It limits memory use, because the stored part may be large.
_SCAN_BYTES: Final = 1 << 20


class Log:
    """The log of one node. `max_applying_size` limits the bytes handed out and not yet reported as applied."""

    __slots__ = (
        "applied",
        "applying",
        "applying_paused",
        "applying_size",
        "commit",
        "is_held",
        "logger",
        "max_applying_size",
        "storage",
        "unstable",
    )

    def __init__(self, storage: Storage, logger: Logger, max_applying_size: int = NO_LIMIT) -> None:
        self.storage: MemoryStorage | Storage = storage
        self.logger = logger
        self.unstable = Unstable(storage.last_index() + 1, logger)
        self.commit = self.applying = self.applied = storage.first_index() - 1
        self.max_applying_size = max_applying_size
        self.applying_size = 0
        self.applying_paused = False
        #: Whether the application has paused the delivery of committed entries.
        self.is_held = False

    # --- Queries ----------------------------------------------------------------------------------------------

    def first_index(self) -> int:
        snapshot = self.unstable.snapshot
        return snapshot.metadata.index + 1 if snapshot is not None else self.storage.first_index()

    def last_index(self) -> int:
        unstable = self.unstable
        return unstable.offset + len(unstable.entries) - 1

    def term(self, index: int) -> int:
        """Return the term of the entry at `index`. Raises `Compacted` or `Unavailable` if it is outside the log."""
        unstable = self.unstable
        if index < unstable.offset and unstable.snapshot is None:
            return self.storage.term(index)
        known = unstable.term(index)
        if known is not None:
            return known
        if index < unstable.offset:
            raise Compacted
        raise Unavailable

    def term_or_zero(self, index: int) -> int:
        try:
            return self.term(index)
        except StorageUnready:
            return 0

    def last_term(self) -> int:
        try:
            return self.term(self.last_index())
        except StorageUnready as error:
            fatal(self.logger, f"unexpected error when getting the last term at {self.last_index()}: {error}")

    def matches(self, index: int, term: int) -> bool:
        try:
            return self.term(index) == term
        except StorageUnready:
            return False

    def up_to_date(self, index: int, term: int) -> bool:
        """Return whether a log that ends at (`index`, `term`) is at least as up to date as this one."""
        own_term = self.last_term()
        return term > own_term or (term == own_term and index >= self.last_index())

    def snapshot(self) -> Snapshot:
        """Return the snapshot to send to a peer."""
        return self.unstable.snapshot if self.unstable.snapshot is not None else self.storage.snapshot()

    def entries_from(self, low: int, max_size: int) -> list[Entry]:
        """Return the entries from `low` on, up to `max_size` bytes. Raises `Compacted`."""
        last = self.last_index()
        return self.slice(low, last + 1, max_size) if low <= last else []

    def slice(self, low: int, high: int, max_size: int) -> list[Entry]:
        """Return the entries in [`low`, `high`), up to `max_size` bytes but at least one. Raises `Compacted`."""
        self._check_bounds(low, high)
        offset = self.unstable.offset
        if low == high:
            return []
        if low >= offset:
            return limit_size(self.unstable.slice(low, high), max_size)
        cut = min(high, offset)
        try:
            stored = self.storage.entries(low, cut, max_size)
        except Unavailable:
            fatal(self.logger, f"entries[{low}:{cut}) is unavailable from storage")
        if high <= offset or len(stored) < cut - low:
            return stored
        return self._extend(stored, self.unstable.slice(offset, high), max_size)

    @staticmethod
    def _extend(stored: list[Entry], tail: list[Entry], max_size: int) -> list[Entry]:
        """Return `stored`, followed by as many entries of `tail` as fit into `max_size`, possibly none."""
        if max_size >= NO_LIMIT:
            return stored + tail
        size = entries_size(stored)
        if size >= max_size:
            return stored
        tail = limit_size(tail, max_size - size)
        if len(tail) == 1 and size + entries_size(tail) > max_size:
            return stored
        return stored + tail

    def _check_bounds(self, low: int, high: int) -> None:
        if low > high:
            fatal(self.logger, f"invalid slice {low} > {high}")
        first = self.first_index()
        if low < first:
            raise Compacted
        if high > self.last_index() + 1:
            fatal(self.logger, f"slice[{low},{high}) out of bound [{first},{self.last_index()}]")

    def scan(self, low: int, high: int) -> Iterator[Entry]:
        """Yield the entries in [`low`, `high`) without loading them all at once."""
        while low < high:
            try:
                page = self.slice(low, high, _SCAN_BYTES)
            except StorageUnready as error:
                fatal(self.logger, f"error scanning unapplied entries [{low}, {high}): {error}")
            yield from page
            low += len(page)

    # --- Appending --------------------------------------------------------------------------------------------

    def append(self, entries: list[Entry]) -> int:
        """Append `entries`, replacing any from the first of their indexes on, and return the last index."""
        if entries:
            after = entries[0].index - 1
            if after < self.commit:
                fatal(self.logger, f"after({after}) is out of range [committed({self.commit})]")
            self.unstable.append(entries)
        return self.last_index()

    def append_after(self, index: int, term: int, entries: Sequence[Entry], commit: int) -> int | None:
        """Append a leader's `entries` after (`index`, `term`), and advance the commit index.

        Return the last index known to match the leader's log, or None if this log does not contain (`index`, `term`).
        """
        if not self.matches(index, term):
            return None
        last_new = index + len(entries)
        conflict = self.find_conflict(entries)
        if conflict:
            if conflict <= self.commit:
                fatal(self.logger, f"entry {conflict} conflict with committed entry [committed({self.commit})]")
            self.append(list(entries[conflict - index - 1 :]))
        self.commit_to(min(commit, last_new))
        return last_new

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the index of the first of `entries` that is missing or has another term here, or 0 if none is."""
        if entries and entries[0].index > self.last_index():
            return entries[0].index  # The usual case: all entries are new.
        for entry in entries:
            if not self.matches(entry.index, entry.term):
                if entry.index <= self.last_index():
                    existing = self.term_or_zero(entry.index)
                    self.logger.info(
                        f"found conflict at index {entry.index} "
                        f"[existing term: {existing}, conflicting term: {entry.term}]"
                    )
                return entry.index
        return 0

    def find_not_above_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the last (index, term) at or before `index` whose term is at most `term`.

        Leader and follower use this to skip whole terms while they search for the point where their logs match. The
        returned term is 0 if it is unknown, and (0, 0) means that no such entry exists.
        """
        while index > 0:
            try:
                own = self.term(index)
            except StorageUnready:
                return index, 0
            if own <= term:
                return index, own
            index -= 1
        return 0, 0

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot from the leader. `applied` advances once the snapshot is persisted."""
        tail = self.unstable
        self.logger.info(
            f"log [committed={self.commit}, applied={self.applied}, applying={self.applying}, "
            f"unstable.offset={tail.offset}, unstable.offsetInProgress={tail.in_progress}, "
            f"len(unstable.Entries)={len(tail.entries)}] starts to restore snapshot "
            f"[index: {snapshot.metadata.index}, term: {snapshot.metadata.term}]"
        )
        self.commit = snapshot.metadata.index
        tail.restore(snapshot)

    # --- Committing and applying ------------------------------------------------------------------------------

    def commit_to(self, index: int) -> None:
        if index > self.commit:
            if index > self.last_index():
                fatal(
                    self.logger,
                    f"tocommit({index}) is out of range [lastIndex({self.last_index()})]. "
                    "Was the raft log corrupted, truncated, or lost?",
                )
            self.commit = index

    def _appliable_to(self, allow_unstable: bool) -> int:
        return self.commit if allow_unstable else min(self.commit, self.unstable.offset - 1)

    def has_next_committed(self, allow_unstable: bool) -> bool:
        if self.applying >= self.commit or self.applying_paused or self.is_held or self.unstable.snapshot is not None:
            return False
        return self.applying < self._appliable_to(allow_unstable)

    def next_committed(self, allow_unstable: bool) -> list[Entry]:
        """Return the next entries to apply; call `accept_applying` next. `allow_unstable` includes unsaved ones."""
        if not self.has_next_committed(allow_unstable):
            return []
        capacity = self.max_applying_size - self.applying_size
        if capacity <= 0:
            fatal(
                self.logger,
                f"applying entry size ({self.max_applying_size}-{self.applying_size})={capacity} not positive",
            )
        try:
            return self.slice(self.applying + 1, self._appliable_to(allow_unstable) + 1, capacity)
        except StorageUnready as error:
            fatal(self.logger, f"unexpected error when getting unapplied entries ({error})")

    def accept_applying(self, entries: Sequence[Entry], allow_unstable: bool) -> None:
        """Record that the committed `entries` have been handed to the application."""
        index = entries[-1].index
        if index > self.commit or index < self.applying:
            fatal(
                self.logger,
                f"applying({index}) is out of range [prevApplying({self.applying}), committed({self.commit})]",
            )
        self.applying = index
        self.applying_size += self._bounded_size(entries)
        self.applying_paused = self.applying_size >= self.max_applying_size or index < self._appliable_to(
            allow_unstable
        )

    def applied_to(self, index: int, entries: Sequence[Entry] = ()) -> None:
        """Record that the log has been applied up to `index`, and release the size budget that `entries` used."""
        if index > self.commit or index < self.applied:
            fatal(
                self.logger,
                f"applied({index}) is out of range [prevApplied({self.applied}), committed({self.commit})]",
            )
        self.applied = index
        self.applying = max(self.applying, index)
        self.applying_size = max(self.applying_size - self._bounded_size(entries), 0)
        self.applying_paused = self.applying_size >= self.max_applying_size

    def hold(self, index: int) -> None:
        """Take back the entries handed out after `index`, and hand out none until `is_held` is cleared."""
        self.applying = index
        self.is_held = True

    def _bounded_size(self, entries: Sequence[Entry]) -> int:
        """Return the size of `entries`, or 0 if there is no limit that would need it."""
        return entries_size(entries) if self.max_applying_size < NO_LIMIT else 0
