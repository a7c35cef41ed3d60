"""One node of an interaction transcript, with its storage, local work queues and history."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from dualmode.raft import (
    Config,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Logger,
    Message,
    RawNode,
    Snapshot,
    SnapshotMetadata,
    decode_change,
)
from tests.raft.group import ExtensibleStorage
from tests.raft.language.changes import CommandError


class HistoryStorage(ExtensibleStorage):
    """A storage that returns the application's newest snapshot instead of the one that the log started from."""

    def __init__(self, initial: Snapshot) -> None:
        super().__init__()
        self.history = [initial]

    def snapshot(self) -> Snapshot:
        return self.history[-1]


class Node:
    """A Raft core with the storage and work queues that its owner provides."""

    def __init__(self, config: Config, initial: Snapshot, logger: Logger) -> None:
        self.config = config
        self.storage = HistoryStorage(initial)
        if initial != Snapshot():
            self.storage.apply_snapshot(initial)
        # Transcripts do not depend on the drawn timeout, so the longest one will do.
        self.raw = RawNode(config, self.storage, logger, lambda ticks: ticks - 1)
        self.append_work: deque[Message] = deque()
        self.apply_work: deque[Message] = deque()

    @property
    def asynchronous(self) -> bool:
        return self.config.async_storage_writes

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        if hard_state:
            self.storage.set_hard_state(hard_state)
        if snapshot is not None and snapshot.metadata.index:
            if entries:
                raise CommandError("can't apply snapshot and entries at the same time")
            self.storage.apply_snapshot(snapshot)
        else:
            self.storage.append(entries)

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries; every one of them adds a snapshot to the history."""
        for entry in entries:
            last = self.storage.history[-1]
            conf_state: ConfState = last.metadata.conf_state
            payload = entry.data
            if entry.type != EntryType.NORMAL:
                change = decode_change(entry)
                payload = change.context
                conf_state = self.raw.apply_conf_change(change)
            metadata = SnapshotMetadata(conf_state, entry.index, entry.term)
            self.storage.history.append(Snapshot(last.data + payload, metadata))
