"""Log when the cluster has no leader, with the voters that are missing, and when it has one again."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import trio

from dualmode.member.cluster.reconfiguration import ConnectedSince
from dualmode.member.replica.replica import Replica
from dualmode.peer.member import Member
from dualmode.raft.quorum import quorum_of
from dualmode.runtime import log
from dualmode.runtime.waking import next_multiple

#: An election takes one or two timeouts. This many without a leader means that something prevents it.
ELECTION_TIMEOUTS: Final = 4
#: How often the error is repeated.
REPEAT_SECONDS: Final = 60.0

_HUNG_DISK: Final = (
    "this member's disk has stopped responding, so it takes no part in the cluster. The other members are unaffected "
    "if they have a quorum. Check the disk and its other users, and replace this member if the disk has failed"
)

_log = log.get("member")


def describe_no_leader(voters: Sequence[Member], missing: Sequence[Member], quorum_loss_advice: str) -> str:
    """Describe why `voters` elect no leader while `missing` are not connected, and the remedy."""
    needed = quorum_of(len(voters))
    if len(voters) - len(missing) >= needed:
        return (
            f"{len(voters) - len(missing)} of {len(voters)} voters are connected, which is a quorum, but they "
            "elect no leader: check their logs. The usual cause is a disk or network that is too slow for "
            "--election-timeout"
        )
    names = ", ".join(f"{member.name or f'{member.id:x}'} ({', '.join(member.peer_urls)})" for member in missing)
    return (
        f"{needed} of {len(voters)} voters are needed, and these are not connected: {names}. Start them, and "
        f"check this log for peer connection errors: they may be running without this member. {quorum_loss_advice}"
    )


class QuorumMonitor:
    """The task that reports a prolonged absence of a leader."""

    def __init__(self, replica: Replica, connected_since: ConnectedSince, election_seconds: float) -> None:
        self._replica = replica
        self._connected_since = connected_since
        self._election_seconds = election_seconds

    async def run(self, quorum_loss_advice: str) -> None:
        """Check for a leader once per election timeout, until cancelled."""
        leader_seen_at, logged_at = trio.current_time(), -math.inf
        while True:
            await trio.sleep_until(next_multiple(self._election_seconds))
            now = trio.current_time()
            if self._replica.has_leader:
                if logged_at > leader_seen_at:
                    _log.info("there is a leader again", without_seconds=round(now - leader_seen_at))
                leader_seen_at, logged_at = now, -math.inf
            elif (
                now - leader_seen_at >= ELECTION_TIMEOUTS * self._election_seconds and now - logged_at >= REPEAT_SECONDS
            ):
                logged_at = now
                self._log_no_leader(quorum_loss_advice)

    def _log_no_leader(self, advice: str) -> None:
        members, own_id = self._replica.applier.membership.members(), self._replica.node.id
        voters = [member for member in members if not member.is_learner]
        missing = [member for member in voters if member.id != own_id and self._connected_since(member.id) is None]
        if voters:
            cause = _HUNG_DISK if self._replica.is_cut_off_by_disk else describe_no_leader(voters, missing, advice)
            _log.error("no leader: writes and linearizable reads are blocked", error=cause)
