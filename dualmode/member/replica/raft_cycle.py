"""Does: the steps of Raft's cycle for the replica's task: proposals in, a Ready out, and back when it is done.

A client that is alone in a cluster of one goes past it (`single_writes.py`).
"""

from __future__ import annotations

from collections.abc import Callable

from dualmode import errors
from dualmode.member.replica.applying import Passes
from dualmode.member.replica.leadership import Leadership
from dualmode.member.replica.pending_requests import PendingRequests
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.member.replica.trace import Trace, tell_slow
from dualmode.member.state.applier import Applier
from dualmode.raft import Entry, Message, MessageType, ProposalDropped, RawNode, Ready, StateType
from dualmode.runtime import log

_log = log.get("replica")


class RaftCycle:
    """One at a time: who has taken a Ready finishes it before anybody takes the next."""

    def __init__(
        self,
        node: RawNode,
        pending: PendingRequests,
        leadership: Leadership,
        applier: Applier,
        passes: Passes,
        counters: ReplicaCounters,
        slow_apply_seconds: float,
        wake: Callable[[], None],
    ) -> None:
        self._node = node
        self._pending = pending
        self._leadership = leadership
        self._applier = applier
        self._passes = passes
        self._counters = counters
        self._slow_apply_seconds = slow_apply_seconds
        self._wake = wake
        #: How many proposals the last batch had.
        self.last_batch = 0

    @property
    def has_sole_voter(self) -> bool:
        """Whether this member decides alone."""
        conf_state = self._passes.conf_state
        return conf_state.voters == (self._node.id,) and not conf_state.voters_outgoing

    def propose_batch(self) -> None:
        """Into our own log, or to the leader. While there is none, or it hands over, proposals wait: they have not been
        seen by anyone, so trying again is safe."""
        if not self._leadership.takes_proposals:
            return
        node, waiting = self._node, self._pending.waiting
        if self._pending.incoming.has_bound:
            term = node.term if node.state is StateType.LEADER else -1
            self._pending.fail(self._pending.incoming.take_outdated(term), errors.LEADER_CHANGED)
        batch = self._pending.incoming.take_batch()
        if self._pending.incoming.may_be_given_up:
            batch = self._pending.without_given_up(batch)
        if not batch:
            return
        try:
            if node.state is StateType.LEADER:
                first_index = node.propose_many([proposal.data for proposal in batch])
                self._pending.fail(waiting.enter(first_index, node.term, batch), errors.LEADER_CHANGED)
            else:
                entries = [Entry(data=proposal.data) for proposal in batch]
                node.step(Message(MessageType.PROPOSAL, sender=node.id, entries=entries))
                waiting.enter_forwarded(batch)
        except ProposalDropped:
            self._pending.incoming.put_back(batch)
            self._leadership.refused()
        else:
            self.last_batch = len(batch)

    def next_ready(self) -> Ready | None:
        """What there is to do now."""
        if not self._node.has_ready():
            return None
        ready = self._node.ready()
        if ready.hard_state is not None and ready.hard_state.term != self._applier.headers.term:
            self._applier.headers.term = ready.hard_state.term
        return ready

    def finish(self, ready: Ready, trace: Trace, applied: int | None = None) -> None:
        """It is done; with `applied`, its committed entries only up to there."""
        trace.step("applied and answered")
        self._node.advance(ready, applied)
        self._note_leadership()
        self.tell_if_slow(trace, len(ready.entries), len(ready.committed_entries))

    def tell_if_slow(self, trace: Trace, entries_written: int, entries_applied: int) -> None:
        """The log, and the metrics, of work that took too long."""
        if trace.took_seconds() > self._slow_apply_seconds:
            self._counters.slow_applies += 1
            tell_slow(
                _log,
                trace.took_seconds(),
                self._slow_apply_seconds,
                entries_written=entries_written,
                entries_applied=entries_applied,
                steps=trace.lines(),
            )

    def _note_leadership(self) -> None:
        # After a restart the commit index in the log may lag behind what was acknowledged; the first entry of the
        # term brings it up to date.
        node, pending = self._node, self._pending
        is_up_to_date = self._applier.store.applied_term == node.term
        pending.can_read_now = node.leader == node.id and self.has_sole_voter and is_up_to_date
        if self._leadership.look(pending.now):
            self._counters.leader_changes += self._leadership.leader != 0  # that one is lost is no other leader
            pending.reads.ask_again()
            self._wake()
