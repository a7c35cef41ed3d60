"""Plan the writes that return a range to an earlier state."""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster
from dualmode.ctl.keyspace.history import RangeHistory
from dualmode.ctl.keyspace.writes import Write, WriteOutcome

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
    for lease in {write.lease for write in writes if write.lease}:
        request, path = pb.LeaseTimeToLiveRequest(ID=lease), "/etcdserverpb.Lease/LeaseTimeToLive"
        if (await cluster.call(path, request, pb.LeaseTimeToLiveResponse, repeatable=True)).TTL < 0:
            expired.add(lease)
    for write in writes:
        if write.lease in expired:
            if without_expired_leases:
                write.lease = 0
            else:
                write.outcome = WriteOutcome.LEASE_EXPIRED
