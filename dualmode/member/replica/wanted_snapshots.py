"""The snapshots that Raft has requested for lagging members, and the log retained for them.

A member that installs a snapshot continues with the entries after it. If those were compacted meanwhile, it would need
another snapshot, and so on for as long as writes continue. The log is therefore retained until the member acknowledges
a later entry, or has been silent for too long.

The log is retained from the index in Raft's request, which may be older than the snapshot that is sent: until the
acknowledgement arrives, Raft probes the member at that index.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from dualmode.raft import Message

#: How long the log is retained after a delivered snapshot if the member acknowledges nothing (etcd's
#: releaseDelayAfterSnapshot).
SNAPSHOT_LOG_HOLD_SECONDS: Final = 30.0


class _Hold(NamedTuple):
    """The log is retained after `needed_index`, until `deadline` or an acknowledgement beyond `snapshot_index`."""

    needed_index: int
    snapshot_index: float = math.inf
    deadline: float = math.inf


class WantedSnapshots:
    """Requested and recently sent snapshots, by member. `wake` notifies the snapshot sender of a new request."""

    def __init__(
        self,
        now: Callable[[], float],
        wake: Callable[[], None] = lambda: None,
        hold_seconds: float = SNAPSHOT_LOG_HOLD_SECONDS,
    ) -> None:
        self._now = now
        self._wake = wake
        self._hold_seconds = hold_seconds
        #: The requests, at most one per member.
        self.messages: dict[int, Message] = {}
        self._holds: dict[int, _Hold] = {}

    def want(self, message: Message) -> None:
        """Record Raft's request to send a snapshot, and start retaining the log for it."""
        assert message.snapshot is not None, "Raft requests a snapshot with its metadata"
        self._holds[message.to] = _Hold(message.snapshot.metadata.index)
        self.messages[message.to] = message
        self._wake()

    def begin(self, member_id: int, index: int) -> None:
        """Record that the member's snapshot shows the store at `index`."""
        hold = self._holds.get(member_id)
        self._holds[member_id] = _Hold(index if hold is None else hold.needed_index, index)

    def end(self, member_id: int, ok: bool) -> None:
        """Record whether the snapshot was delivered. If not, the log is no longer retained for it."""
        hold = self._holds.pop(member_id, None)
        if ok and hold is not None:
            self._holds[member_id] = _Hold(hold.needed_index, hold.snapshot_index, self._now() + self._hold_seconds)

    def needed_index(self, acknowledged: Callable[[int], int]) -> int | None:
        """Return the index after which the log must be retained, or None. `acknowledged` returns a match index."""
        now = self._now()
        self._holds = {
            member_id: hold
            for member_id, hold in self._holds.items()
            if hold.deadline > now and acknowledged(member_id) <= hold.snapshot_index
        }
        return min((hold.needed_index for hold in self._holds.values()), default=None)
