"""An online check that the clients' history is linearizable.

A history is linearizable if its operations can be put into an order that (1) is a run of the sequential store with the
same responses, and (2) places every operation between its invocation and its return (Herlihy and Wing). Searching for
that order is hard in general. Here every response states its revision and every write creates one, so there is only one
candidate:

    the write of revision 2, the reads at revision 2, the write of revision 3, ...

For (1), each revision that a watch of all keys reports must be exactly the effect of its request on the
previous state, and each response must equal the model's. For (2), each operation is compared with the highest revision
returned before it was invoked: a write must be above it, and a read must not be below it. The order among the reads of
one revision does not matter.

The check is sound and complete, because the revision is part of the response and no other order could produce it. It
also shows that no acknowledged write is lost. Revisions older than `kept_revisions` are discarded, so a run may be of
any length.
"""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.campaigns.linearizability.attribution import Attribution
from tests.campaigns.linearizability.model import Model
from tests.campaigns.linearizability.operations import Operation, Outcome, brief
from tests.campaigns.linearizability.responses import check_response, has_written
from tests.campaigns.linearizability.store import Changes, Store
from tests.campaigns.sim.trace import Violation

#: Enough for the serializable reads of a member that has been away for a minute.
KEPT_REVISIONS: Final = 20_000


class Checker:
    """The checker. Its methods are thread-safe, and any of them may raise Violation."""

    def __init__(self, clock: Callable[[], float], kept_revisions: int = KEPT_REVISIONS) -> None:
        self.store = Store()
        self.attribution = Attribution(self.store)
        self.lock = threading.RLock()
        self.counts: Counter[str] = Counter()
        #: The number of operations that failed in each way.
        self.failures: Counter[str] = Counter()
        #: The highest revision that any client has seen.
        self.seen_revision = 1
        self.next_number = 0
        #: The latest operations, for error reports.
        self.latest: deque[Operation] = deque(maxlen=40)
        self._clock = clock
        self._kept_revisions = kept_revisions
        self._compacted = 0
        self._requested_compaction = 0
        self._open: dict[int, Operation] = {}
        #: Reported revisions, each with the next operation number and the time. An earlier operation created it.
        self._unsettled: deque[tuple[int, int, float]] = deque()
        #: Responses at revisions that no watch has reported yet.
        self._unreported: dict[int, list[Operation]] = {}

    # --- Requests and responses ---------------------------------------------------------------------------------

    def begin(self, make_request: Callable[[int], Any]) -> Operation:
        """Record that a client is about to send a request, which `make_request` creates from the operation's number."""
        with self.lock:
            number = self.next_number
            self.next_number += 1
            operation = Operation(number, make_request(number), self.seen_revision, self._compacted)
            self._open[number] = operation
            if isinstance(operation.request, pb.CompactionRequest):
                self.note_compaction(operation.request.revision)
            return operation

    def note_compaction(self, revision: int) -> None:
        """Record that the history may be compacted up to this revision from now on."""
        with self.lock:
            self._requested_compaction = max(self._requested_compaction, revision)

    def done(self, operation: Operation, response: Any) -> None:
        """Record a response."""
        with self.lock:
            operation.response = response
            self._record_outcome(operation, Outcome.DONE)
            is_write = has_written(response)
            if operation.is_linearizable and operation.revision < operation.seen_revision + is_write:
                raise Violation(
                    f"{operation} returned revision {operation.revision} "
                    f"after a client had seen {operation.seen_revision}"
                )
            self.observe_revision(operation.revision)
            if is_write:
                self.attribution.record_response(operation)
            elif isinstance(operation.request, pb.CompactionRequest):
                self._compacted = max(self._compacted, operation.request.revision)
            elif operation.revision <= self.store.revision:
                self._check_read(operation)
            else:
                self._unreported.setdefault(operation.revision, []).append(operation)
            self._settle()

    def failed(self, operation: Operation, message: str, is_refusal: bool) -> None:
        """Record an error. A refusal guarantees that the request had, and will have, no effect."""
        with self.lock:
            operation.message = message
            self._record_outcome(operation, Outcome.REFUSED if is_refusal else Outcome.UNKNOWN)
            self.failures[f"{operation.outcome.value}: {message[:60]}"] += 1
            self.attribution.record_failure(operation)
            self._check_error(operation)
            self._settle()

    def _record_outcome(self, operation: Operation, outcome: Outcome) -> None:
        self.latest.append(operation)
        del self._open[operation.number]
        operation.outcome, operation.ended_at = outcome, self._clock()
        self.counts[f"calls {outcome.value}"] += 1

    def observe_revision(self, revision: int) -> None:
        """Record that a client has seen this revision, so later operations must not return an older one."""
        with self.lock:
            self.seen_revision = max(self.seen_revision, revision)

    def may_be_compacted(self, revision: int) -> bool:
        """Return whether a client has requested a compaction past this revision."""
        return revision < self._requested_compaction

    # --- Committed changes --------------------------------------------------------------------------------------

    def record_revision(self, revision: int, changes: Changes) -> None:
        """Record a revision's changes as a watch of all keys reports them. All such watches must agree."""
        with self.lock:
            store = self.store
            if revision > store.revision + 1:
                raise Violation(
                    f"revision {store.revision + 1} is missing: the next is {revision} with {brief(changes)}"
                )
            if revision <= store.revision:
                if revision > store.oldest and store.changes_at(revision) != changes:
                    raise Violation(
                        f"revision {revision} is {brief(changes)} here, elsewhere {brief(store.changes_at(revision))}"
                    )
                return
            store.append(changes)
            self._unsettled.append((revision, self.next_number, self._clock()))
            for operation in self._unreported.pop(revision, ()):
                self._check_read(operation)
            self._settle()

    def _settle(self) -> None:
        """Check the revisions whose possible writers have all finished."""
        oldest_open = next(iter(self._open), self.next_number)
        while self._unsettled and self._unsettled[0][1] <= oldest_open:
            revision, _, reported_at = self._unsettled.popleft()
            self.attribution.settle(revision, reported_at)
            self.store.forget_before(revision - self._kept_revisions)

    def _check_read(self, operation: Operation) -> None:
        revision = getattr(operation.request, "revision", 0) or operation.revision
        if revision < self.store.oldest:
            self.counts["responses too old to check"] += 1
            return
        if operation.is_linearizable and operation.is_read and revision < operation.compacted:
            raise Violation(f"{operation}, but {operation.compacted} was compacted")
        model = Model(self.store, revision)
        check_response(operation, model)
        if model.changes:
            raise Violation(f"{operation} reports no change, but the model has {brief(model.changes)}")

    def _check_error(self, operation: Operation) -> None:
        """Check a revision error: only compaction removes a revision, and a known one cannot be in the future."""
        if not operation.is_read:
            return
        wanted = operation.request.revision
        is_future = errors.FUTURE_REVISION.message in operation.message and operation.is_linearizable
        if is_future and wanted <= operation.seen_revision:
            raise Violation(f"{operation}: revision {wanted} is in the future, but {operation.seen_revision} was known")
        if errors.COMPACTED.message in operation.message and not self.may_be_compacted(wanted):
            raise Violation(f"{operation}: no client requested a compaction past {wanted}")

    def finish(self) -> None:
        """Run the final checks, treating the operations that are still open as unknown."""
        with self.lock:
            for operation in list(self._open.values()):
                self.failed(operation, "never finished", is_refusal=False)
            self._settle()
            self.attribution.finish()
            for operations in self._unreported.values():
                raise Violation(f"{operations[0]}: no watch reported this revision")
