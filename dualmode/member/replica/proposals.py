"""Decides: which proposals wait to be proposed or for their entry, and which have waited too long.

A proposal made on the leader knows its index at once, so it is found by index; the term tells whether the entry that
was committed there is really its own. One that was sent to the leader is found by the request id in its entry. Indexes
grow and ids are entered as they are sent, so both tables are in the order of age.

What a leader has decided by its own clock holds in its term only: such a proposal is dropped when that has passed, and
never sent to another leader, who may know better.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from dualmode import limits
from dualmode.member.state.auth.caller import NOBODY, Caller
from dualmode.raft import ConfChange, ConfChangeType
from dualmode.rpc.calls import Reply

#: A change of members whose entry has not come is proposed again: another one may have been under way.
MEMBER_CHANGE_RETRY_SECONDS: Final = 1.0


#: The same by size: what one Raft message and one WAL write carry.
PROPOSED_BYTES_PER_BATCH: Final = 4 * 1024 * 1024


class Proposal:
    """One request on its way through the log. Plain and slotted: one is made for every write."""

    __slots__ = ("caller", "data", "deadline", "forwarded_term", "kind", "reply", "request", "request_id", "term")

    def __init__(
        self,
        data: bytes,
        kind: int,
        request: Any,
        reply: Reply,
        deadline: float,
        caller: Caller = NOBODY,
        request_id: int = 0,
        term: int = 0,
    ) -> None:
        self.data = data
        self.request_id = request_id
        self.kind = kind
        self.request = request
        self.caller = caller
        self.reply = reply
        #: Seconds on the loop's clock.
        self.deadline = deadline
        #: Of its entry, once it has one; before, the only term in which it may be proposed (0: any).
        self.term = term
        #: The term of the leader that it was last forwarded to.
        self.forwarded_term = 0


class IncomingProposals:
    """Proposals that have not been seen by anyone yet: trying to propose them again is safe."""

    def __init__(
        self,
        per_batch: int = limits.PROPOSALS_PER_BATCH,
        bytes_per_batch: int = PROPOSED_BYTES_PER_BATCH,
    ) -> None:
        self._per_batch = per_batch
        self._bytes_per_batch = bytes_per_batch
        #: Oldest first; `PendingRequests` adds to them.
        self.proposals: list[Proposal] = []
        #: Whether one of them may be proposed in one term only.
        self.has_bound = False
        #: Whether somebody may have given one of them up meanwhile.
        self.may_be_given_up = False

    def __len__(self) -> int:
        return len(self.proposals)

    def take_batch(self) -> list[Proposal]:
        """The oldest proposals, bounded by number and size, so that one pass does not hold the loop for long."""
        incoming = self.proposals
        size = count = 0
        for proposal in incoming[: self._per_batch]:
            size += len(proposal.data)
            if count and size > self._bytes_per_batch:
                break
            count += 1
        if count == len(incoming):
            self.proposals = []
            return incoming
        self.proposals = incoming[count:]
        return incoming[:count]

    def take_outdated(self, term: int) -> list[Proposal]:
        """Those that may only be proposed in another term than this one, in which this member leads (-1: it leads in
        none)."""
        outdated = [proposal for proposal in self.proposals if proposal.term and proposal.term != term]
        if outdated:
            self.proposals = [proposal for proposal in self.proposals if proposal.term in (0, term)]
        self.has_bound = any(proposal.term for proposal in self.proposals)
        return outdated

    def put_back(self, batch: list[Proposal]) -> None:
        """A batch was refused; it comes before all others."""
        self.proposals = batch + self.proposals

    def expired(self, now: float) -> list[Proposal]:
        """Takes out those whose time is over."""
        incoming = self.proposals
        if not incoming or incoming[0].deadline > now:
            return []
        self.proposals = [proposal for proposal in incoming if proposal.deadline > now]
        return [proposal for proposal in incoming if proposal.deadline <= now]

    def all(self) -> list[Proposal]:
        """Takes out all, at the end of the server."""
        everyone, self.proposals = self.proposals, []
        return everyone


class WaitingProposals:
    """Proposals that are in the log, or on their way to the leader's, and not yet applied."""

    __slots__ = ("_by_index", "_forwarded", "_kept")

    def __init__(self) -> None:
        self._by_index: dict[int, Proposal] = {}
        self._forwarded: dict[int, Proposal] = {}
        #: The index and the proposal whose entry is being prepared.
        self._kept: tuple[int, Proposal] | None = None

    def __len__(self) -> int:
        return len(self._by_index) + len(self._forwarded) + (self._kept is not None)

    def keep(self, index: int, request_id: int) -> None:
        """The entry at `index` is applied, which takes long: whoever asked for it is answered then, however late."""
        proposal = self._by_index.pop(index, None) or self._forwarded.pop(request_id, None)
        if proposal is not None:
            self._kept = index, proposal

    def enter(self, first_index: int, term: int, batch: list[Proposal]) -> list[Proposal]:
        """A batch has been appended to the log from `first_index` on. Gives those that stood there, or behind, before:
        another leader has cut them off, so they are lost."""
        by_index = self._by_index
        lost = self._cut(first_index) if by_index and next(reversed(by_index)) >= first_index else []
        for index, proposal in enumerate(batch, first_index):
            proposal.term = term
            by_index[index] = proposal
        return lost

    def _cut(self, first_index: int) -> list[Proposal]:
        by_index = self._by_index
        return [by_index.pop(index) for index in list(by_index) if index >= first_index]

    def enter_forwarded(self, term: int, batch: list[Proposal]) -> None:
        """A batch has been sent to the leader."""
        for proposal in batch:
            proposal.forwarded_term = term
            self._forwarded[proposal.request_id] = proposal

    def take_forwarded(self, request_id: int) -> Proposal | None:
        """The proposal that was sent to the leader under this id, when its entry is being applied."""
        return self._forwarded.pop(request_id, None) if self._forwarded else None

    def take(self, index: int, term: int) -> Proposal | None:
        """The proposal whose entry is being applied; None when the entry is not one of ours. One that was displaced
        by another leader's entry is given by `displaced`."""
        proposal = self._by_index.get(index)
        if proposal is None:
            return self._take_kept(index)
        if proposal.term != term:
            return None
        del self._by_index[index]
        return proposal

    def _take_kept(self, index: int) -> Proposal | None:
        if self._kept is None or self._kept[0] != index:
            return None
        proposal, self._kept = self._kept[1], None
        return proposal

    def displaced(self, index: int) -> Proposal | None:
        """The proposal that stood at an index where another leader's entry was committed: it is lost."""
        return self._by_index.pop(index, None)

    def take_abandoned(self, term: int, is_transfer: bool) -> list[Proposal]:
        """Remove and return the proposals of earlier terms, once an entry of `term` has been applied.

        Whatever the new leader inherited precedes that entry, so waiting longer is pointless. The exception is a
        leadership transfer, after which the former leader passes forwarded proposals on to the new one.
        """
        by_index, forwarded = self._by_index, self._forwarded
        found = [by_index.pop(index) for index, one in list(by_index.items()) if one.term < term]
        if not is_transfer:
            found += [forwarded.pop(key) for key, one in list(forwarded.items()) if one.forwarded_term < term]
        return found

    def expired(self, now: float) -> Iterator[Proposal]:
        """Takes out those whose time is over. They may still be applied; nobody is told then."""
        for table in (self._by_index, self._forwarded):
            while table:
                oldest = next(iter(table))
                if table[oldest].deadline > now:
                    break
                yield table.pop(oldest)

    def all(self) -> list[Proposal]:
        """Takes out all, at the end of the server."""
        everyone = [*self._by_index.values(), *self._forwarded.values()]
        if self._kept is not None:
            everyone.append(self._kept[1])
            self._kept = None
        self._by_index.clear()
        self._forwarded.clear()
        return everyone


@dataclass(frozen=True, slots=True)
class ProposedChange:
    """A change of members that was asked for here."""

    change: ConfChange
    reply: Reply
    #: Seconds on the loop's clock.
    deadline: float


class ProposedChanges:
    """Those that were asked for at this member."""

    def __init__(self, retry_seconds: float = MEMBER_CHANGE_RETRY_SECONDS) -> None:
        self._retry_seconds = retry_seconds
        self._incoming: list[ProposedChange] = []
        #: By the id of the change: when it is proposed again, and the change.
        self._in_log: dict[int, tuple[float, ProposedChange]] = {}

    def add(self, change: ConfChange, reply: Reply, deadline: float) -> None:
        """A change is asked for."""
        self._incoming.append(ProposedChange(change, reply, deadline))

    @property
    def are_waiting_to_enter(self) -> bool:
        """Whether `enter` has something to do."""
        return bool(self._incoming)

    def enter(self, propose: Callable[[ConfChange], None], now: float) -> None:
        """Proposes the one that has waited longest, unless nobody waits for it any more. Where `propose` raises it goes
        on waiting."""
        first = self._incoming[0]
        if first.reply.is_awaited:
            propose(first.change)
            self._in_log[first.change.id] = now + self._retry_seconds, first
        del self._incoming[0]

    def take(self, change_id: int) -> Reply | None:
        """Who asked for the change whose entry is being applied, if that was here."""
        _, proposed = self._in_log.pop(change_id, (0.0, None))
        if proposed is None:  # it waits to be proposed again
            proposed = next((one for one in self._incoming if one.change.id == change_id != 0), None)
            if proposed is None:
                return None
            self._incoming.remove(proposed)
        return proposed.reply

    def ask_again(self, now: float) -> bool:
        """Those whose entry has not come for long enough wait to enter the log once more; whether there are any."""
        overdue = [
            one for at, one in self._in_log.values() if at <= now and one.change.type != ConfChangeType.UPDATE_NODE
        ]
        for one in overdue:
            del self._in_log[one.change.id]
        self._incoming += overdue
        return bool(overdue)

    def expired(self, now: float) -> list[ProposedChange]:
        """Takes out those whose time is over. They may still be applied; nobody is told then."""
        late = [one for one in (*(one for _, one in self._in_log.values()), *self._incoming) if one.deadline <= now]
        if late:
            self._in_log = {one: entry for one, entry in self._in_log.items() if entry[1].deadline > now}
            self._incoming = [proposed for proposed in self._incoming if proposed.deadline > now]
        return late

    def all(self) -> list[ProposedChange]:
        """Takes out all, at the end of the server."""
        everyone = [*self._incoming, *(one for _, one in self._in_log.values())]
        self._incoming, self._in_log = [], {}
        return everyone
