"""Linearizable reads, batched into rounds of ReadIndex (Raft thesis, section 6.4).

A read must see every write that was acknowledged before it arrived. The leader returns a commit index that covers them,
and the read is served once this member has applied that index. One round is in progress at a time. Reads that arrive
meanwhile share the next round, so a hundred clients cost no more messages than one.

A round whose messages were lost is retried under a new context. Leaders up to etcd 3.6 would otherwise take a late
heartbeat response to the first attempt as confirming the second, and everything requested in between. A response to any
attempt completes the round, because every attempt was made after the round's reads arrived.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from dualmode.rpc.calls import Reply
from dualmode.rpc.handler_errors import status_of

#: The time after which a read index is requested again, as in etcd.
READ_INDEX_RETRY_SECONDS: Final = 0.5


class Read:
    """A waiting linearizable read. The class is kept small, because one is created per read."""

    __slots__ = ("deadline", "reply", "respond")

    def __init__(self, respond: Callable[[], None], reply: Reply, deadline: float) -> None:
        self.respond = respond
        self.reply = reply
        #: In seconds on trio's clock.
        self.deadline = deadline

    def serve(self) -> None:
        """Perform the read, passing any exception to its reply. The store reports its fatal errors itself."""
        try:
            self.respond()
        except Exception as error:
            self.reply.fail(status_of(error, "a read"))


class TermConfirmation(Read):
    """A request that needs only the quorum's confirmation of the leader, and none of the committed entries."""

    __slots__ = ()


class LinearizableReads:
    """The linearizable reads in flight. `next_context` returns numbers that are unique in the cluster."""

    def __init__(self, next_context: Callable[[], int]) -> None:
        self._next_context = next_context
        self._gathering: list[Read] = []
        self._confirming: list[Read] = []
        self._contexts: set[bytes] = set()
        self._requested_at = 0.0
        #: The confirmed rounds in order, each with the index that it waits for.
        self._applying: deque[tuple[int, list[Read]]] = deque()
        #: Metrics: rounds that were retried or could not start, and rounds whose reads timed out.
        self.slow_rounds = self.failed_rounds = 0

    def __len__(self) -> int:
        return len(self._gathering) + len(self._confirming) + sum(len(reads) for _, reads in self._applying)

    def add(self, read: Read) -> None:
        """Add a read to the next round."""
        self._gathering.append(read)

    def begin(self, now: float) -> bytes | None:
        """Return the context for a ReadIndex request, if a round should start or be retried now."""
        if self._confirming:
            if now - self._requested_at < READ_INDEX_RETRY_SECONDS:
                return None
            self.slow_rounds += self._requested_at >= 0  # A retry after a leader change does not count.
        elif self._gathering:
            self._confirming, self._gathering = self._gathering, []
            self._contexts.clear()
        else:
            return None
        self._requested_at = now
        context = self._next_context().to_bytes(8, "big")
        self._contexts.add(context)
        return context

    def retry(self) -> None:
        """Make the current round due for a retry, because the leader has changed."""
        self._requested_at = -READ_INDEX_RETRY_SECONDS

    @property
    def has_unconfirmed(self) -> bool:
        """Whether any read still lacks its read index."""
        return bool(self._gathering or self._confirming)

    @property
    def is_waiting_to_begin(self) -> bool:
        """Whether `begin` would start a new round."""
        return bool(self._gathering) and not self._confirming

    def on_index(self, context: bytes, index: int) -> None:
        """Record the read index of the current round. A response with any other context is ignored."""
        if self._confirming and context in self._contexts:
            reads, self._confirming = self._confirming, []
            confirmed: list[Read] = [read for read in reads if isinstance(read, TermConfirmation)]
            if confirmed:
                self._applying.appendleft((0, confirmed))
                reads = [read for read in reads if not isinstance(read, TermConfirmation)]
            self._applying.append((index, reads))

    def applied(self, index: int) -> list[Read]:
        """Remove and return the reads that can be served now that `index` has been applied."""
        applying = self._applying
        if not applying or applying[0][0] > index:
            return []
        ready: list[Read] = []
        while applying and applying[0][0] <= index:
            ready += applying.popleft()[1]
        return ready

    def expired(self, now: float) -> list[Read]:
        """Remove and return the reads that have timed out."""
        late: list[Read] = []
        if self._confirming and self._confirming[0].deadline <= now:
            self.failed_rounds += 1
        elif not self._confirming and self._gathering and self._gathering[0].deadline <= now:  # No leader.
            self.slow_rounds += 1
            self.failed_rounds += 1
        for reads in (self._gathering, self._confirming, *(reads for _, reads in self._applying)):
            if reads and reads[0].deadline <= now:
                late += [read for read in reads if read.deadline <= now]
                reads[:] = [read for read in reads if read.deadline > now]
        return late

    def all(self) -> list[Read]:
        """Remove and return all reads."""
        removed = self._gathering + self._confirming + [read for _, reads in self._applying for read in reads]
        self._gathering, self._confirming = [], []
        self._applying.clear()
        return removed
