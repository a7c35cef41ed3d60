"""The snapshots that Raft has requested for lagging members, and the log retained for them.

A member that installs a snapshot continues with the entries after it. If those were compacted meanwhile, it would need
another snapshot, and so on for as long as writes continue. The log is therefore retained (`spilled_log.py`) until the
member has reached the entries that stay in memory, or has made no progress for too long.

The log is retained from the index in Raft's request, which may be older than the snapshot that is sent: until the
acknowledgement arrives, Raft probes the member at that index.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from dualmode.raft import Message
from dualmode.runtime.waking import WakeUp

#: How long the log is retained after a delivered snapshot if the member acknowledges nothing new (etcd's
#: releaseDelayAfterSnapshot).
SNAPSHOT_LOG_HOLD_SECONDS: Final = 30.0


class _Hold(NamedTuple):
    """The log is retained after `needed_index`, until `deadline` or the member is well beyond `snapshot_index`."""

    needed_index: int
    snapshot_index: float = math.inf
    deadline: float = math.inf


class WantedSnapshots:
    """Requested and recently sent snapshots, by member."""

    def __init__(self, now: Callable[[], float], hold_seconds: float = SNAPSHOT_LOG_HOLD_SECONDS) -> None:
        self._now = now
        #: Notifies the snapshot sender of a new request.
        self.wake = WakeUp()
        self._hold_seconds = hold_seconds
        #: The requests, at most one per member.
        self.messages: dict[int, Message] = {}
        self._holds: dict[int, _Hold] = {}

    def want(self, message: Message) -> None:
        """Record Raft's request to send a snapshot, and start retaining the log for it."""
        assert message.snapshot is not None, "Raft requests a snapshot with its metadata"
        self._holds[message.to] = _Hold(message.snapshot.metadata.index)
        self.messages[message.to] = message
        self.wake.set()

    def begin(self, member_id: int, index: int) -> None:
        """Record that the member's snapshot shows the store at `index`."""
        hold = self._holds.get(member_id)
        self._holds[member_id] = _Hold(index if hold is None else hold.needed_index, index)

    def end(self, member_id: int, ok: bool) -> None:
        """Record whether the snapshot was delivered. If not, the log is no longer retained for it."""
        hold = self._holds.pop(member_id, None)
        if ok and hold is not None:
            self._holds[member_id] = _Hold(hold.needed_index, hold.snapshot_index, self._now() + self._hold_seconds)

    def abandon(self) -> None:
        """Stop retaining the log for the current snapshots."""
        self._holds = {}

    def needed_index(
        self,
        acknowledged: Callable[[int], int],
        dropped_index: float = 0,
        is_connected: Callable[[int], bool] = lambda member_id: True,
    ) -> int | None:
        """Return the index after which the log must be retained, or None. `acknowledged` returns a match index.

        The entries up to `dropped_index` are leaving memory. A member that is beyond its snapshot is an ordinary
        follower again once it has those, or is no longer connected.
        """
        now, holds = self._now(), {}
        for member_id, (needed_index, snapshot_index, deadline) in self._holds.items():
            match = acknowledged(member_id)
            if match > snapshot_index and (match >= dropped_index or not is_connected(member_id)):
                continue
            if match > needed_index:
                holds[member_id] = _Hold(match, snapshot_index, max(deadline, now + self._hold_seconds))
            elif deadline > now:
                holds[member_id] = _Hold(needed_index, snapshot_index, deadline)
        self._holds = holds
        return min((hold.needed_index for hold in holds.values()), default=None)
