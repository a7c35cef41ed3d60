"""The interface through which Raft reads persisted state, and its in-memory implementation.

The owner of a node persists each Ready and makes it readable through a `Storage` before it calls `advance`. As in etcd,
`MemoryStorage` holds the recent entries in memory, and the durable copy is the owner's write-ahead log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from dualmode.raft.errors import Compacted, SnapshotOutOfDate, Unavailable
from dualmode.raft.types import NO_LIMIT, ConfState, Entry, HardState, Snapshot, SnapshotMetadata, limit_size


class Storage(Protocol):
    """Read access to the persisted state. Any failure that is not documented here must stop the owner."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the hard state and the configuration to start from."""

    def first_index(self) -> int:
        """Return the index of the first readable entry, which follows the snapshot or compaction point."""

    def last_index(self) -> int:
        """Return the index of the last entry, or the snapshot or compaction point if there are no entries."""

    def term(self, index: int) -> int:
        """Return the term at `index`, which may be `first_index() - 1`. Raises `Compacted` or `Unavailable`."""

    def entries(self, low: int, high: int, max_size: int) -> list[Entry]:
        """Return the entries in [`low`, `high`), up to `max_size` bytes but at least one. Raises like `term`."""

    def snapshot(self) -> Snapshot:
        """Return a snapshot for a peer. Raises `SnapshotTemporarilyUnavailable` while it is being created."""


class MemoryStorage:
    """An in-memory `Storage`, updated with `append`, `apply_snapshot`, `set_hard_state` and `compact`."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self._snapshot = Snapshot()
        #: The index and term just before the first entry: the snapshot or compaction point.
        self._point = (0, 0)
        self._entries: list[Entry] = []
        self._applied_conf_state: ConfState | None = None

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.hard_state, self._applied_conf_state or self._snapshot.metadata.conf_state

    def set_applied_conf_state(self, conf_state: ConfState) -> None:
        """Set the configuration as of the applied index, if the application is ahead of the stored snapshot."""
        self._applied_conf_state = conf_state

    def set_hard_state(self, hard_state: HardState) -> None:
        self.hard_state = hard_state

    def first_index(self) -> int:
        return self._point[0] + 1

    def last_index(self) -> int:
        return self._point[0] + len(self._entries)

    def term(self, index: int) -> int:
        offset = index - self._point[0]
        if offset < 0:
            raise Compacted
        if offset == 0:
            return self._point[1]
        if offset > len(self._entries):
            raise Unavailable
        return self._entries[offset - 1].term

    def entries(self, low: int, high: int, max_size: int = NO_LIMIT) -> list[Entry]:
        if low <= self._point[0]:
            raise Compacted
        assert high <= self.last_index() + 1, f"entries' hi({high}) is out of bound lastindex({self.last_index()})"
        if not self._entries:
            raise Unavailable
        base = self._point[0] + 1
        return limit_size(self._entries[low - base : high - base], max_size)

    def snapshot(self) -> Snapshot:
        return self._snapshot

    def append(self, entries: Sequence[Entry]) -> None:
        """Store `entries`, replacing any from the first of their indexes on."""
        if not entries:
            return
        first = self.first_index()
        if entries[-1].index < first:
            return
        if entries[0].index < first:
            entries = entries[first - entries[0].index :]
        keep = entries[0].index - first
        assert keep <= len(self._entries), (
            f"missing log entry [last: {self.last_index()}, append at: {entries[0].index}]"
        )
        if keep < len(self._entries):
            del self._entries[keep:]
        self._entries.extend(entries)

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace all entries with `snapshot`. Raises `SnapshotOutOfDate` unless it is newer than the stored one."""
        stored = self._snapshot.metadata.index
        if stored and stored >= snapshot.metadata.index:
            raise SnapshotOutOfDate
        self._snapshot = snapshot
        self._point = (snapshot.metadata.index, snapshot.metadata.term)
        self._entries = []

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> Snapshot:
        """Store the application's state at the entry `index` as the snapshot. Raises `SnapshotOutOfDate`."""
        if index <= self._snapshot.metadata.index:
            raise SnapshotOutOfDate
        assert index <= self.last_index(), f"snapshot {index} is out of bound lastindex({self.last_index()})"
        metadata = SnapshotMetadata(conf_state, index, self.term(index))
        self._snapshot = Snapshot(data, metadata)
        return self._snapshot

    def compact(self, index: int) -> None:
        """Discard the entries up to and including `index`, keeping its term. Raises `Compacted` if they are gone."""
        if index <= self._point[0]:
            raise Compacted
        assert index <= self.last_index(), f"compact {index} is out of bound lastindex({self.last_index()})"
        count = index - self._point[0]
        self._point = (index, self._entries[count - 1].term)
        del self._entries[:count]
