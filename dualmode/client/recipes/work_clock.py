"""The clock of a work queue, which counts seconds as the cluster measures them.

A cluster's only clock is a lease. One for each delay would start again at every election, and nothing would tell which
of many has expired. So each queue has a *stopwatch*: a long lease that is never renewed, whose age is the TTL that it
has used up. The queue's time is that age, plus the time at which the stopwatch was started.

An election or a restore resets the age. The next reader then starts a new stopwatch, from the latest time that it can
prove. So the clock can lose time, but never gains any, and no delay ends early.

While a worker waits, a reset or a revocation of the stopwatch costs the outage and up to two `SAVE_SECONDS`. Otherwise
it costs up to the time between the last and the next use of the clock, by `take` or by a `put` with a delay or an ID.
A stopwatch that expires unused costs its whole TTL. A restore rewinds the clock with the items.
"""

from __future__ import annotations

from contextlib import suppress
from time import monotonic
from typing import Final, NamedTuple

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import SHORTEST_ATTEMPT_SECONDS, Cluster
from dualmode.client.core.link import CLEANUP_SECONDS
from dualmode.client.recipes.leases import new_lease_id, request_lease, revoke_lease
from dualmode.client.recipes.work_keys import QueueKeys
from dualmode.client.status import CallError
from dualmode.client.transactions import Key, Operation, Put, request_of

#: Readers save the time this often, which limits what an election takes from the clock.
SAVE_SECONDS: Final = 10
_STOPWATCH_TTL_SECONDS: Final = 30 * 24 * 3600
#: After a reset, the age counts only once it has passed the saved one again. So a stopwatch is kept young.
_REPLACE_SECONDS: Final = 3600


class Record(NamedTuple):
    """The value of the clock's key."""

    lease: int = 0
    #: The Raft term and the queue's time in which the stopwatch was started.
    term: int = 0
    started_seconds: int = 0
    saved_seconds: int = 0

    def read(self, stopwatch: pb.LeaseTimeToLiveResponse) -> tuple[int, bool]:
        """Return the queue's time, and whether the stopwatch can stay in use."""
        if stopwatch.TTL < 0:
            return self.saved_seconds, False
        # The remaining TTL is rounded down, and a new leader reports more than was granted.
        age_seconds = max(stopwatch.grantedTTL - stopwatch.TTL - 1, 0)
        seconds = self.started_seconds + age_seconds
        was_reset = seconds < self.saved_seconds or stopwatch.header.raft_term != self.term
        return max(seconds, self.saved_seconds), not was_reset and age_seconds < _REPLACE_SECONDS


def seconds_until(deadline: float) -> float:
    """Return the timeout of one of several calls that share a deadline."""
    return max(deadline - monotonic(), SHORTEST_ATTEMPT_SECONDS)


async def read_clock(cluster: Cluster, keys: QueueKeys, deadline: float) -> tuple[int, int]:
    """Return the queue's time, rounded down, and a revision at which its record was current. Raises CallError."""
    while True:
        found = await cluster.read(pb.RangeRequest(key=keys.clock), seconds_until(deadline))
        kv = found.kvs[0] if found.kvs else None
        old = Record(*map(int, kv.value.split())) if kv else Record()
        path, request = "/etcdserverpb.Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=old.lease)
        stopwatch = await cluster.call(
            path, request, pb.LeaseTimeToLiveResponse, repeatable=True, timeout=seconds_until(deadline)
        )
        seconds, is_usable = old.read(stopwatch)
        if is_usable and seconds < old.saved_seconds + SAVE_SECONDS:
            return seconds, found.header.revision
        new, saving = old._replace(saved_seconds=seconds), list[Operation]()
        if not is_usable:
            new = Record(new_lease_id(), stopwatch.header.raft_term, seconds, seconds)
            saving.append(Put(keys.stopwatch, b"", lease=new.lease))  # Only the queue's users may now revoke it.
        saving.append(Put(keys.clock, b"%d %d %d %d" % new))
        saved = request_of(Key(keys.clock).mod_revision == (kv.mod_revision if kv else 0), saving, [])
        try:
            if not is_usable:
                await request_lease(cluster, new.lease, _STOPWATCH_TTL_SECONDS, seconds_until(deadline))
            response = await cluster.transact(saved, seconds_until(deadline), repeatable=True)
        except CallError:
            await _discard(cluster, new, old)
            raise
        if response.succeeded:
            await _discard(cluster, old, new)
            return seconds, response.header.revision
        await _discard(cluster, new, old)


async def _discard(cluster: Cluster, unused: Record, kept: Record) -> None:
    """Revoke the stopwatch of a record. If that record is in use after all, the next reader replaces it."""
    if unused.lease not in (0, kept.lease):
        with suppress(CallError):  # It expires instead.
            await revoke_lease(cluster, unused.lease, CLEANUP_SECONDS)
