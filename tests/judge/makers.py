"""Attribution of each revision to the request that created it.

A write with a response states its revision. The others are identified by their values, which start with the operation's
number. A write without a response may have been applied at most once, at any later time.

Deletions carry no value. A deletion without a response must match a request with an unknown outcome that would have had
exactly this effect and was invoked early enough. Giving each such revision its own request is a bipartite matching. Any
matching will do, because these requests have no upper bound in time.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from tests.judge.answers import check_answer
from tests.judge.model import Model
from tests.judge.operations import Ending, Operation, brief
from tests.judge.store import Changes, Store
from tests.sim.trace import Violation

#: Keys under this prefix are deleted only when their leases end.
LEASED: Final = b"l/"
#: The number of outcomes retained, to report what had become of an operation that is applied twice.
KEPT_ENDINGS: Final = 50_000


#: Half-open key ranges.
Intervals = tuple[tuple[bytes, bytes], ...]


class Makers:
    """Matches the outcomes of writes with the revisions that watches report."""

    def __init__(self, store: Store) -> None:
        self._store = store
        #: For each lease ID, when the deletion of its keys was first observed.
        self.lease_ends: dict[int, float] = {}
        #: The number of writes that were applied without a response.
        self.found = 0
        #: The longest delay between such a write's failure and its effect.
        self.latest_effect_seconds = 0.0
        self.latest = ""
        self._answered: dict[int, Operation] = {}
        self._unknown: dict[int, Operation] = {}
        self._endings: OrderedDict[int, str] = OrderedDict()
        #: The requests with unknown outcome that may have only deleted, with the ranges that they would delete.
        self._deletions: list[tuple[Operation, Intervals]] = []
        #: For each revision of deletions, the requests that may have created it.
        self._candidates: dict[int, list[Operation]] = {}
        #: For each request number, the revision of deletions that it is matched with.
        self._taken: dict[int, int] = {}

    def take_answer(self, operation: Operation) -> None:
        """Record a write whose response states its revision."""
        other = self._answered.setdefault(operation.revision, operation)
        if other is not operation:
            raise Violation(f"{operation} and {other} both made revision {operation.revision}")
        self._remember(operation, f"made {operation.revision}")

    def take_failure(self, operation: Operation) -> None:
        """Record the failure of a request that may be a write."""
        if operation.ending is Ending.UNKNOWN and not operation.is_read:
            self._unknown[operation.number] = operation
            intervals = _deleted_alone(operation.request)
            if intervals:
                self._deletions.append((operation, intervals))
        self._remember(operation, f"{operation.ending.value}: {operation.message}")

    def _remember(self, operation: Operation, ending: str) -> None:
        self._endings[operation.number] = ending
        if len(self._endings) > KEPT_ENDINGS:
            self._endings.popitem(last=False)

    def settle(self, revision: int, heard_at: float) -> None:
        """Attribute a revision, once every request that may have created it has finished."""
        changes = self._store.changes_at(revision)
        operation, number = self._answered.pop(revision, None), number_in(changes)
        if operation is None and number is None:
            if all(key.startswith(LEASED) for key, _, _ in changes):
                self._end_lease(revision, changes, heard_at)
            else:
                self._find_deletion(revision, changes)
            return
        if operation is not None and number not in (None, operation.number):
            raise Violation(f"{operation} is lost: revision {revision} is {brief(changes)}")
        if operation is None:
            assert number is not None
            operation = self._find(number, revision, changes, heard_at)
        model = Model(self._store, revision - 1)
        if operation.ending is Ending.DONE:
            check_answer(operation, model)
        else:
            model.execute(operation.request)
        if tuple(model.changes) != changes:
            raise Violation(
                f"{operation} at revision {revision}: the store has {brief(changes)}, the model {brief(model.changes)}"
            )

    def _find(self, number: int, revision: int, changes: Changes, heard_at: float) -> Operation:
        operation = self._unknown.pop(number, None)
        if operation is None:
            ending = self._endings.get(number, "ended long ago")
            raise Violation(f"operation {number} ({ending}) was done at {revision}, too: {brief(changes)}")
        if revision <= operation.known:
            raise Violation(f"{operation} made revision {revision} when {operation.known} was known already")
        self.found += 1
        late_seconds = heard_at - operation.ended_at
        if late_seconds > self.latest_effect_seconds:
            self.latest_effect_seconds, self.latest = late_seconds, f"{operation} made {revision}"
        self._remember(operation, f"without an answer, made {revision}")
        return operation

    def _end_lease(self, revision: int, changes: Changes, heard_at: float) -> None:
        """Check that all keys of a lease are deleted at one revision."""
        leases = {kv.lease for key, _, _ in changes if (kv := self._store.get(key, revision - 1)) is not None}
        if len(leases) != 1 or 0 in leases:
            raise Violation(f"revision {revision} deletes keys of leases {leases}: {brief(changes)}")
        lease_id = leases.pop()
        model = Model(self._store, revision - 1)
        for kv in self._store.between(LEASED, LEASED + b"\xff", revision - 1):
            if kv.lease == lease_id:
                model.delete(kv.key)
        if tuple(model.changes) != changes:
            raise Violation(
                f"the end of lease {lease_id:x} at {revision}: {brief(changes)}, should be {brief(model.changes)}"
            )
        self.lease_ends[lease_id] = heard_at

    def _find_deletion(self, revision: int, changes: Changes) -> None:
        first = changes[0][0]
        self._candidates[revision] = [
            operation
            for operation, intervals in self._deletions
            if operation.known < revision
            and any(low <= first < high for low, high in intervals)
            and self._would_make(operation, revision, changes)
        ]
        if not self._match(revision, set()):
            raise Violation(f"nobody asked for revision {revision}: {brief(changes)}")

    def _would_make(self, operation: Operation, revision: int, changes: Changes) -> bool:
        model = Model(self._store, revision - 1)
        model.execute(operation.request)
        return tuple(model.changes) == changes

    def _match(self, revision: int, tried: set[int]) -> bool:
        """Extend the matching along an augmenting path (Kuhn's algorithm)."""
        for operation in self._candidates[revision]:
            number = operation.number
            if number not in tried:
                tried.add(number)
                if number not in self._taken or self._match(self._taken[number], tried):
                    self._taken[number] = revision
                    return True
        return False

    def finish(self) -> None:
        """Run the final checks, once no more revisions will be reported."""
        for operation in self._answered.values():
            raise Violation(f"{operation} made a revision which nobody has")


def _deleted_alone(request: Any) -> Intervals:
    """Return the ranges that a request deletes in the cases in which it puts nothing."""
    if isinstance(request, pb.DeleteRangeRequest):
        return ((request.key, request.range_end or request.key + b"\0"),)
    if not isinstance(request, pb.TxnRequest):
        return ()
    found: Intervals = ()
    for branch in (request.success, request.failure):
        kinds = {part.WhichOneof("request") for part in branch}
        if "request_delete_range" in kinds and not kinds & {"request_put", "request_txn"}:
            parts = [part.request_delete_range for part in branch if part.HasField("request_delete_range")]
            found = sum(map(_deleted_alone, parts), found)
    return found


def number_in(changes: Changes) -> int | None:
    """Return the number of the operation that wrote these values."""
    values = [mvccpb.KeyValue.FromString(kv).value for _, is_delete, kv in changes if not is_delete]
    numbers = {int(value.split(b" ")[0]) for value in values}
    if len(numbers) > 1:
        raise Violation(f"one revision with the values of operations {numbers}")
    return numbers.pop() if numbers else None
