"""The leader's record of how far each peer's log has got, and its flow control.

A peer is first probed, with one append at a time, until the point where its log matches is known. It is then in the
replicate state, in which appends are pipelined up to the in-flight limit. If the entries that it needs have been
compacted, it is sent a snapshot and nothing else.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum

from dualmode.raft.types import NO_LIMIT


class ProgressState(IntEnum):
    """How the leader sends to a peer. `printed` is the name in logs and transcripts."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2

    @property
    def printed(self) -> str:
        return ("StateProbe", "StateReplicate", "StateSnapshot")[self]


class Inflights:
    """The window of unacknowledged append messages, each recorded as its last index and payload size."""

    __slots__ = ("_window", "bytes", "max_bytes", "max_count")

    def __init__(self, max_count: int, max_bytes: int = NO_LIMIT) -> None:
        self.max_count = max_count
        self.max_bytes = max_bytes
        self.bytes = 0
        self._window: deque[tuple[int, int]] = deque()

    def __len__(self) -> int:
        return len(self._window)

    @property
    def full(self) -> bool:
        """Whether no further message may be sent. The last message may have exceeded the byte limit."""
        return len(self._window) >= self.max_count or self.bytes >= self.max_bytes

    def add(self, index: int, size: int) -> None:
        assert not self.full, "a message was sent into a full window"
        self._window.append((index, size))
        self.bytes += size

    def free_to(self, index: int) -> None:
        """Remove the messages that end at or before the acknowledged `index`."""
        window = self._window
        while window and window[0][0] <= index:
            self.bytes -= window.popleft()[1]

    def clear(self) -> None:
        self._window.clear()
        self.bytes = 0


class Progress:
    """The leader's replication state for one node, which may be the leader itself."""

    __slots__ = (
        "flow_paused",
        "inflights",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "recently_active",
        "sent_commit",
        "state",
    )

    def __init__(
        self, next_index: int, inflights: Inflights, *, match: int = 0, learner: bool = False, active: bool = False
    ) -> None:
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.pending_snapshot = 0
        self.recently_active = active
        self.flow_paused = False
        self.inflights = inflights
        self.sent_commit = 0
        self.is_learner = learner

    def clone(self) -> Progress:
        """Return a copy that shares the in-flight window, for a configuration change that may still fail."""
        copy = Progress(self.next, self.inflights, match=self.match, learner=self.is_learner)
        copy.state = self.state
        copy.pending_snapshot = self.pending_snapshot
        copy.recently_active = self.recently_active
        copy.flow_paused = self.flow_paused
        copy.sent_commit = self.sent_commit
        return copy

    @property
    def paused(self) -> bool:
        """Whether sending appends to the peer is paused."""
        return self.flow_paused or self.state == ProgressState.SNAPSHOT

    def _enter(self, state: ProgressState) -> None:
        self.flow_paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    def become_probe(self) -> None:
        """Enter the probe state. After a snapshot, probing starts at the snapshot's index."""
        snapshot = self.pending_snapshot if self.state == ProgressState.SNAPSHOT else 0
        self._enter(ProgressState.PROBE)
        self.next = max(self.match, snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size: int) -> None:
        """Record that an append with `count` entries and `size` bytes of payload has been sent."""
        if self.state == ProgressState.REPLICATE:
            if count > 0:
                self.next += count
                self.inflights.add(self.next - 1, size)
            self.flow_paused = self.inflights.full
        elif count > 0:
            self.flow_paused = True

    def acknowledged(self, index: int) -> bool:
        """Record that the peer has the log up to `index`. Return False if that was already known."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.flow_paused = False
        return True

    def rejected(self, index: int, hint: int) -> bool:
        """Record that the append after `index` was rejected. Return False if the rejection is stale.

        `hint` is the highest index at which the peer's log can match.
        """
        if self.state == ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != index:
                return False
            self.next = max(min(index, hint + 1), self.match + 1)
            self.flow_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    def commit_may_help(self, commit: int) -> bool:
        """Return whether sending the index `commit` would let the peer commit more than it already can."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1
