"""Makes a simulated member behave as etcd does wherever dualmode's timing or forwarding differs.

- Elections wait for the timeout, and every read index is confirmed by a round of heartbeats.
- A proposal is forwarded without a term, at most once, and its client waits until it is applied or times out.
- A leader renews leases without a quorum for as long as it ticks and has not stepped down.
- A new leader extends leases by one election timeout, and a renewal replaces that extension.

etcd's own leases can expire early, which no other member can prevent. `EtcdLeader` leaves out those cases.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import trio

from dualmode.raft import Entry, Message, MessageType, StateType
from tests.campaigns.sim.trace import Violation

if TYPE_CHECKING:
    from tests.campaigns.sim.node import MemberProcess

#: etcd asks a quorum before it renews a lease only if its Raft loop has missed this many ticks.
_ACTIVE_TICKS = 3


class EtcdLeader:
    """A `lease.interface.Leader` with etcd's check of its own leadership."""

    may_follow_etcd = False

    def __init__(self, process: MemberProcess, leader: Any) -> None:
        self._process = process
        self._leader = leader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._leader, name)

    @property
    def is_confirmed(self) -> bool:
        member: Any = self._process.member
        idle_seconds = trio.current_time() - member.replica._ticked_at
        is_active = idle_seconds < _ACTIVE_TICKS * member.settings.heartbeat_seconds
        return member.replica.is_leader and is_active and not self._is_beyond_help()

    def _is_beyond_help(self) -> bool:
        """Return whether another etcd member has taken over, or a stall has delayed this leader's stepping down."""
        node, term = self._process.node, self._process.member.replica.node.term
        ledger: Any = node.observer
        oldest_allowed = trio.current_time() - 2 * node.plan.election_seconds
        return any(
            leader in node.network.etcd_ids or ledger.led_since[later] < oldest_allowed
            for later, leader in ledger.leaders.items()
            if later > term
        )


def behave_as_etcd(process: MemberProcess) -> None:
    """Change a member that has not started yet."""
    member: Any = process.member
    core = member.replica.node.core
    core.config = replace(core.config, requester_confirms_read=False)
    member.replica.peer_messages.report_down = lambda member_id: None
    forward_without_a_term(process)
    _handle_proposals_as_etcd(member)
    member.services.lease._leader = member.lease_expiry._leader = EtcdLeader(process, member.services.lease._leader)
    shorten_leases_on_renewal(process)


def forward_without_a_term(process: MemberProcess) -> None:
    """Forward writes so that a former leader passes them on to its successor."""
    node: Any = process.member.replica.node

    def forward(batch: list[bytes]) -> None:
        node.step(Message(MessageType.PROPOSAL, sender=node.id, entries=[Entry(data=data) for data in batch]))

    node.forward_many = forward


def shorten_leases_on_renewal(process: MemberProcess) -> None:
    """Let a lease expire one TTL after its renewal, even if a new leader had extended it further."""
    lessor: Any = process.member.lessor
    renew = lessor.renew

    def renew_from_now(lease_id: int, now: float) -> int:
        ttl_seconds: int = renew(lease_id, now)
        if ttl_seconds:
            lessor.get(lease_id).expiry = now + ttl_seconds
        return ttl_seconds

    lessor.renew = renew_from_now


def _handle_proposals_as_etcd(member: Any) -> None:
    node, messages = member.replica.node, member.replica.peer_messages
    step, hold = node.step, messages._hold

    def checked_step(message: Message) -> None:
        is_passed_on = message.type is MessageType.PROPOSAL and node.state is StateType.FOLLOWER and node.leader
        if is_passed_on and message.term == node.term:
            raise Violation("etcd panics when it forwards a proposal that has a term")
        step(message)

    def hold_or_drop(message: Message) -> None:
        # A transferring leader drops proposals, but one with a slow disk only delays them.
        if not node.leader or messages._is_backlog_full():
            hold(message)

    node.step = checked_step
    messages._hold = hold_or_drop
    messages.return_proposal = lambda message: None
    member.replica.pending.settle_earlier_terms = lambda term: None
