"""Does: takes in what services ask for, and keeps until when each may wait: proposals, changes of members, reads.

A request waits here to be proposed, then for its entry to be applied; a read waits for its place in a round. The
replica moves them on. Whatever has no answer in time, or at the end of the server, is told so here and nowhere else.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

import trio

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.replica.free_space import FreeSpace
from dualmode.member.replica.leadership import Leadership
from dualmode.member.replica.proposals import (
    IncomingProposals,
    Proposal,
    ProposedChange,
    ProposedChanges,
    WaitingProposals,
)
from dualmode.member.replica.reads import LinearizableReads, Read
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import NOBODY, Caller
from dualmode.raft import ConfChange, Entry, EntryType
from dualmode.rpc.calls import Reply
from dualmode.rpc.local_calls import AwaitableReply

#: Proposals waiting for the next batch; above it clients are told "too many requests".
WAITING_PROPOSALS: Final = 50_000
#: Linearizable reads that wait for the leader's word; more are refused ("too many requests").
WAITING_READS: Final = 50_000

_Waiting = Proposal | Read | ProposedChange


class RequestDeadlines:
    """Of requests that may all wait for `timeout_seconds`."""

    __slots__ = ("_over", "_ticks", "_timeout_seconds", "deadline")

    def __init__(self, timeout_seconds: float, now: float) -> None:
        self._timeout_seconds = timeout_seconds
        #: The ticks whose requests still have time, and the last one whose requests have not.
        self._ticks = deque([now])
        self._over = -math.inf
        #: The mark of whoever comes now.
        self.deadline = now + timeout_seconds

    def tick(self, now: float) -> float:
        """Time has passed. Gives the mark up to which all have waited for long enough."""
        ticks = self._ticks
        ticks.append(now)
        self.deadline = now + self._timeout_seconds
        while len(ticks) > 1 and ticks[1] + self._timeout_seconds <= now:
            self._over = ticks.popleft()
        return self._over + self._timeout_seconds


class PendingRequests:
    """The side of the replica that services see. `wake` tells the replica that there is something to do."""

    def __init__(
        self,
        leadership: Leadership,
        counters: ReplicaCounters,
        free_space: FreeSpace,
        *,
        request_timeout_seconds: float,
        max_request_bytes: int,
        next_request_id: Callable[[], int],
        flush: Callable[[], None],
        wake: Callable[[], None],
        admit: Callable[[int, Any, Reply], Reply],
    ) -> None:
        """`admit` is asked before a request that may make the store grow is proposed: it raises `RpcError`, or gives
        who is to hear its outcome."""
        self._leadership = leadership
        self._counters = counters
        self._free_space = free_space
        self._request_timeout_seconds = request_timeout_seconds
        self._max_request_bytes = max_request_bytes
        self._next_request_id = next_request_id
        self._flush = flush
        self._wake = wake
        self._admit = admit
        self.incoming = IncomingProposals()
        self.waiting = WaitingProposals()
        self.changes = ProposedChanges()
        self.reads = LinearizableReads(next_request_id)
        #: Whether linearizable reads can be answered here without asking anyone: with one voter, while it leads.
        self.can_read_now = False
        #: The loop's clock as of the last tick: exact enough for time-outs of seconds, and free.
        self.now = trio.current_time()
        self._deadlines = RequestDeadlines(request_timeout_seconds, self.now)
        self._is_stopped = False

    # --- What services call ------------------------------------------------------------------------------------

    def propose(self, kind: int, message: bytes, request: Any, reply: Reply, caller: Caller = NOBODY) -> None:
        """Sends a request through the log; `reply` hears its outcome. Raises `RpcError` when it is refused at once.

        `message` is the serialised request as the client sent it, `request` the same decoded. `caller` is for whom,
        while authentication is on.
        """
        if self._is_stopped:
            raise errors.STOPPED
        if len(self.incoming.proposals) >= WAITING_PROPOSALS:
            raise errors.TOO_MANY_REQUESTS
        request_id = self._next_request_id()
        data = requests.encode(kind, message, request_id, caller)
        if len(data) > self._max_request_bytes:
            raise errors.REQUEST_TOO_LARGE
        if kind in requests.NEEDS_SPACE:
            if not self._free_space.has_space:
                raise errors.NO_SPACE
            reply = self._admit(kind, request, reply)
        self._enter(data, request_id, kind, request, reply, caller)

    def propose_encoded(self, data: bytes, request_id: int, kind: int, request: Any, reply: Reply) -> None:
        """The same for the data of an entry that is encoded already, in a form of its own. Raises STOPPED."""
        if self._is_stopped:
            raise errors.STOPPED
        self._enter(data, request_id, kind, request, reply, NOBODY)

    def propose_as_leader(self, kind: int, message: bytes, request: Any, reply: Reply, caller: Caller = NOBODY) -> None:
        """The same for what this member has decided because it leads, by its own clock: `reply` hears LEADER_CHANGED
        when its term has passed before that could enter the log. Raises STOPPED, NOT_LEADER."""
        if self._is_stopped:
            raise errors.STOPPED
        term = self._leadership.term
        if not self._leadership.is_leading:
            raise errors.NOT_LEADER
        request_id = self._next_request_id()
        self._enter(requests.encode(kind, message, request_id, caller), request_id, kind, request, reply, caller, term)
        self.incoming.has_bound = True

    def _enter(
        self, data: bytes, request_id: int, kind: int, request: Any, reply: Reply, caller: Caller, term: int = 0
    ) -> None:
        incoming = self.incoming.proposals
        if not incoming:  # else the replica knows, or cannot propose before it hears of something else
            self._wake()
        incoming.append(Proposal(data, kind, request, reply, self._deadlines.deadline, caller, request_id, term))

    def propose_change(self, change: ConfChange, reply: Reply) -> None:
        """Sends a change of members through the log; `reply` hears an empty answer, or why it did not hold when it was
        applied. Raises `RpcError` when it is refused at once."""
        if self._is_stopped:
            raise errors.STOPPED
        self.changes.add(change, reply, self._deadlines.deadline)
        self._wake()

    def when_readable(self, answer: Callable[[], None], reply: Reply) -> None:
        """Calls `answer` once everything that was acknowledged before this call can be read here; what it raises, and
        that it takes too long, `reply` is told.

        With one voter that is now: what it acknowledged it has applied, and nobody else can lead.
        """
        if self.can_read_now:
            answer()
        elif self._is_stopped:
            raise errors.STOPPED
        elif len(self.reads) >= WAITING_READS:
            raise errors.TOO_MANY_REQUESTS
        else:
            self.reads.add(Read(answer, reply, self._deadlines.deadline))
            self._wake()

    async def wait_until_readable(self) -> None:
        """The same for a task."""
        readable = AwaitableReply()
        self.when_readable(lambda: readable.reply(b""), readable)
        await readable.result()

    @property
    def pending_proposals(self) -> int:
        """Requests on their way through the log."""
        return len(self.incoming) + len(self.waiting)

    # --- What the replica calls --------------------------------------------------------------------------------

    @property
    def has_work(self) -> bool:
        """Whether something waits to be proposed or asked for; changes of members aside, which have their turns."""
        return bool(self.incoming) or self.reads.is_waiting_to_begin

    def note_reset(self) -> None:
        """A client has given up something that it had asked for."""
        if self.incoming:
            self.incoming.may_be_given_up = True

    def without_given_up(self, batch: list[Proposal]) -> list[Proposal]:
        """Of these, which are about to be proposed, the ones whose outcome is still awaited. The others are not done:
        they would surprise whoever has given up, or asked somebody else meanwhile."""
        self.incoming.may_be_given_up = bool(self.incoming)
        awaited: list[Proposal] = []
        given_up: list[Proposal] = []
        for proposal in batch:
            (awaited if proposal.reply.is_awaited else given_up).append(proposal)
        self.fail(given_up, errors.REQUEST_CANCELED)
        return awaited

    def take_back(self, entries: Sequence[Entry]) -> list[Entry]:
        """What was sent to the leader has surely not arrived there: it waits again. Gives what is not of this member's
        clients."""
        proposals: list[Proposal] = []
        others: list[Entry] = []
        for entry in entries:
            request_id = requests.decode(entry.data).request_id if entry.type == EntryType.NORMAL else 0
            proposal = self.waiting.take_forwarded(request_id)
            if proposal is None:
                others.append(entry)
            else:
                proposals.append(proposal)
        if proposals:
            self.incoming.put_back(proposals)
            self._leadership.refused()
        return others

    def fail(self, proposals: list[Proposal], error: RpcError) -> None:
        """These did not get through."""
        if not proposals:
            return
        self._counters.proposals_failed += len(proposals)
        for proposal in proposals:
            proposal.reply.fail(error)
        self._flush()

    def expire(self, now: float) -> None:
        """Time has passed: whoever has waited too long is told why, as far as that is known."""
        self.now = now
        self.note_reset()  # a client that is cut off says nothing, but its time may be over
        if self.changes.ask_again(now):
            self._wake()
        over = self._deadlines.tick(now)
        proposals = [*self.waiting.expired(over), *self.incoming.expired(over)]
        self._counters.proposals_failed += len(proposals)
        late: list[_Waiting] = [*proposals, *self.reads.expired(over), *self.changes.expired(over)]
        for one in late:
            one.reply.fail(self._timeout(one.deadline))
        if late:
            self._flush()

    def stop(self) -> None:
        """Whoever still waits is told that the server has stopped."""
        self._is_stopped = True
        self.fail(self.incoming.all() + self.waiting.all(), errors.STOPPED)
        others: list[_Waiting] = [*self.changes.all(), *self.reads.all()]
        for waiting in others:
            waiting.reply.fail(errors.STOPPED)
        self._flush()

    def _timeout(self, deadline: float) -> RpcError:
        """Why something that had until `deadline` did not get through."""
        return self._leadership.timeout(deadline - self._request_timeout_seconds)
