"""Return a range to an earlier state: plan the writes, and make each one only if its key has not changed since."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.ctl.keyspace.batching import batches
from dualmode.ctl.keyspace.history import RangeHistory

#: Well below a member's default limits. A batch that exceeds lower ones is split.
_BATCH_KEYS: Final = 100
_BATCH_BYTES: Final = 400_000


class WriteOutcome(StrEnum):
    """What has become of a planned write. The values appear in the output."""

    PLANNED = "planned"
    DONE = "done"
    ALREADY_DONE = "already done"
    CONFLICT = "changed meanwhile"
    LEASE_EXPIRED = "lease expired"
    TOO_LARGE = "too large"


#: The errors that refuse a whole transaction although they concern one key, or only the size of the batch.
_REFUSALS: Final = {
    errors.LEASE_NOT_FOUND.message: WriteOutcome.LEASE_EXPIRED,
    errors.REQUEST_TOO_LARGE.message: WriteOutcome.TOO_LARGE,
    errors.TOO_MANY_OPERATIONS.message: WriteOutcome.TOO_LARGE,
}


@dataclass(slots=True)
class Write:
    """The write that returns one key to its earlier state."""

    key: bytes
    #: The earlier value, or None if the key did not exist.
    value: bytes | None
    lease: int
    #: The key's mod_revision when the write was planned, or 0 if it did not exist.
    seen_revision: int
    outcome: WriteOutcome = WriteOutcome.PLANNED

    @property
    def action(self) -> str:
        """The effect of the write: "create", "change" or "delete"."""
        return "delete" if self.value is None else "change" if self.seen_revision else "create"

    def operation(self) -> pb.RequestOp:
        """Return a nested transaction that makes the write, or reads the key if it has changed."""
        if self.value is None:
            write = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=self.key))
        else:
            write = pb.RequestOp(request_put=pb.PutRequest(key=self.key, value=self.value, lease=self.lease))
        unchanged = pb.Compare(key=self.key, target="MOD", result="EQUAL", mod_revision=self.seen_revision)
        read = pb.RequestOp(request_range=pb.RangeRequest(key=self.key))
        return pb.RequestOp(request_txn=pb.TxnRequest(compare=[unchanged], success=[write], failure=[read]))

    def outcome_of(self, response: pb.TxnResponse) -> WriteOutcome:
        """Interpret the response to `operation`."""
        if response.succeeded:
            return WriteOutcome.DONE
        return self.outcome_if_changed(response.responses[0].response_range.kvs)

    def outcome_if_changed(self, kvs: Sequence[mvccpb.KeyValue]) -> WriteOutcome:
        """Return the outcome if the key has changed to `kvs`, which is empty if it was deleted."""
        found = [(kv.value, kv.lease) for kv in kvs]
        wanted = [] if self.value is None else [(self.value, self.lease)]
        return WriteOutcome.ALREADY_DONE if found == wanted else WriteOutcome.CONFLICT


#: The earlier state of a range: the value and the lease of each key.
State = dict[bytes, tuple[bytes, int]]


async def plan(history: RangeHistory, revision: int, earlier: State, only_deleted: bool) -> list[Write]:
    """Return the writes that turn the range as of `revision` into `earlier`, which is consumed, in key order."""
    writes: list[Write] = []
    async for page in history.pages(revision):
        for kv in page:
            write = _write_for(kv, *earlier.pop(kv.key, (None, 0)))
            if write is not None and not only_deleted:
                writes.append(write)
    writes += [Write(key, value, lease, 0) for key, (value, lease) in earlier.items()]
    return sorted(writes, key=lambda write: write.key)


def _write_for(current: mvccpb.KeyValue, value: bytes | None, lease: int) -> Write | None:
    if (current.value, current.lease) == (value, lease):
        return None
    return Write(current.key, value, lease, current.mod_revision)


async def check_later_changes(history: RangeHistory, revision: int, writes: Sequence[Write]) -> None:
    """Record the outcome of each planned write whose key has changed after `revision`.

    A transaction cannot tell that a missing key was created and deleted again, and a preview makes no transactions.
    """
    planned = {write.key: write for write in writes if write.outcome is WriteOutcome.PLANNED}
    if not planned:
        return
    async for events in history.events(revision, await history.current_revision()):
        for event in events:
            if write := planned.get(event.kv.key):
                write.outcome = write.outcome_if_changed([] if event.type else [event.kv])


async def check_leases(cluster: Cluster, writes: Sequence[Write], without_expired_leases: bool) -> None:
    """Mark the writes whose lease has expired, or remove those leases from them if `without_expired_leases`."""
    expired = set()
    for lease in {write.lease for write in writes} - {0}:
        request, path = pb.LeaseTimeToLiveRequest(ID=lease), "/etcdserverpb.Lease/LeaseTimeToLive"
        if (await cluster.call(path, request, pb.LeaseTimeToLiveResponse, repeatable=True)).TTL < 0:
            expired.add(lease)
    for write in writes:
        if write.lease in expired:
            if without_expired_leases:
                write.lease = 0
            else:
                write.outcome = WriteOutcome.LEASE_EXPIRED


async def execute(cluster: Cluster, writes: Sequence[Write], progress: Callable[[int], None]) -> None:
    """Make the planned writes in batches and record their outcomes. `progress` receives the number processed."""
    planned = [write for write in writes if write.outcome is WriteOutcome.PLANNED]
    done = 0
    for operations in batches((write.operation() for write in planned), _BATCH_KEYS, _BATCH_BYTES):
        await _commit(cluster, planned[done : done + len(operations)], operations)
        done += len(operations)
        progress(done)


async def _commit(cluster: Cluster, writes: Sequence[Write], operations: Sequence[pb.RequestOp]) -> None:
    request = pb.TxnRequest(success=operations)
    try:
        # The comparisons make it safe to repeat the transaction.
        response = await cluster.call("/etcdserverpb.KV/Txn", request, pb.TxnResponse, repeatable=True)
    except CallError as error:
        if error.message not in _REFUSALS:
            raise
        if half := len(writes) // 2:
            await _commit(cluster, writes[:half], operations[:half])
            await _commit(cluster, writes[half:], operations[half:])
        else:
            writes[0].outcome = _REFUSALS[error.message]
        return
    for write, nested in zip(writes, response.responses, strict=True):
        write.outcome = write.outcome_of(nested.response_txn)
