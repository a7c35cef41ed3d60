"""The snapshots that Raft has requested for lagging members, and the log retained for them.

A member that installs a snapshot continues with the entries after it. If those were compacted meanwhile, it would need
another snapshot, and so on for as long as writes continue. The log is therefore retained until the member acknowledges
a later entry, or has been silent for too long.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from dualmode.raft import Message

#: How long the log is retained after a delivered snapshot if the member acknowledges nothing (etcd's
#: releaseDelayAfterSnapshot).
SNAPSHOT_LOG_HOLD_SECONDS: Final = 30.0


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
        #: For each member, the index of its snapshot and the time until which the log is retained for it.
        self._waiting: dict[int, tuple[int, float]] = {}

    def want(self, message: Message) -> None:
        """Record Raft's request to send a snapshot."""
        self.messages[message.to] = message
        self._wake()

    def begin(self, member_id: int, index: int) -> None:
        """Start retaining the log for a snapshot at `index`."""
        self._waiting[member_id] = index, math.inf

    def end(self, member_id: int, ok: bool) -> None:
        """Record whether the snapshot was delivered. If not, the log is no longer retained for it."""
        waiting = self._waiting.pop(member_id, None)
        if ok and waiting is not None:
            self._waiting[member_id] = waiting[0], self._now() + self._hold_seconds

    def needed_index(self, acknowledged: Callable[[int], int]) -> int | None:
        """Return the index after which the log must be retained, or None. `acknowledged` returns a match index."""
        now = self._now()
        self._waiting = {
            member_id: (index, until)
            for member_id, (index, until) in self._waiting.items()
            if until > now and acknowledged(member_id) <= index
        }
        return min((index for index, _ in self._waiting.values()), default=None)
