"""Decides: which leases there are and when each expires; time is an argument.

Every member knows every lease, but only the leader (the "primary" lessor, in etcd's word) counts time: a lease that
its own clock says is over it proposes to revoke, and revoking is what ends it everywhere. A new leader does not know
when the leases were last kept alive, so each starts again with its full time to live (or with what a checkpoint says
remained), and an election timeout on top.

Nothing here costs more than O(log n) at a time, an election included. `promote` and `demote` only turn a page: a lease
carries the number of the epoch its times were counted in, and one of an older epoch expires at `promotion + time to
live`. The heap of expiries is filled in bounded steps (`enqueue`) by the task that asks for what has expired.

A heap entry is not moved when its lease is kept alive: when its time comes it is found to be early and put back with
the right time. So a keep-alive is one assignment, and every lease has one live entry.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from dualmode import errors
from dualmode.runtime.metrics import Histogram, exponential_buckets

#: An expired lease whose revocation was proposed is proposed again after this time, if it is still there (etcd: 3 s).
LEASE_REVOKE_RETRY_SECONDS: Final = 3.0
#: Heap entries of leases that are gone, above the number of leases, before the heap is built anew.
LEASE_DEAD_ENTRIES: Final = 1000

_NEVER: Final = math.inf


def minimum_ttl_seconds(election_timeout_seconds: float) -> int:
    """The shortest time to live a lease may have: one and a half election timeouts, so that it outlives a change of
    leader (etcd `NewServer`: 3 * election ticks / 2 * heartbeat, rounded up)."""
    return math.ceil(1.5 * election_timeout_seconds)


class StoredLease(Protocol):
    """What a restart finds of a lease (`storage.leases.LeaseRow`)."""

    @property
    def lease_id(self) -> int: ...

    @property
    def ttl_seconds(self) -> int: ...

    @property
    def remaining_seconds(self) -> int:
        """0 when there was no checkpoint."""


class Lease:
    """One lease. Durations are in seconds, points in time on the clock of whoever calls the lessor."""

    __slots__ = (
        "epoch",
        "expiry",
        "is_checkpoint_pending",
        "lease_id",
        "queued_for",
        "queued_in_epoch",
        "remaining_seconds",
        "renewable_by",
        "ttl_seconds",
    )

    def __init__(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None:
        self.lease_id = lease_id
        #: What was granted.
        self.ttl_seconds = ttl_seconds
        #: What the last checkpoint said was left; 0 when there is none.
        self.remaining_seconds = remaining_seconds
        #: A checkpoint is on its way: it will say what was left before, whatever happens to the lease meanwhile.
        self.is_checkpoint_pending = False
        #: When it expires; holds in `epoch` only.
        self.expiry = _NEVER
        self.epoch = 0
        #: Time of its live entry in the heap of expiries, which is the heap of `queued_in_epoch`.
        self.queued_for = _NEVER
        self.queued_in_epoch = 0
        #: The last client identity that was authorized to renew the lease. Reset when a key is attached.
        self.renewable_by: object = None

    @property
    def span_seconds(self) -> int:
        """How long it lives when it begins to count now."""
        return self.remaining_seconds or self.ttl_seconds

    @property
    def has_checkpoint(self) -> bool:
        """Whether the next leader would go by less than its whole time, or may do so soon."""
        return self.remaining_seconds != 0 or self.is_checkpoint_pending


class Lessor:
    """All leases. Changed by apply (grant, revoke, checkpoint) and, on the leader, by keep-alives."""

    def __init__(self, minimum_ttl_seconds: int, checkpoint_interval_seconds: float | None = None) -> None:
        """`checkpoint_interval_seconds` is None when the leader proposes no checkpoints."""
        self._minimum_ttl_seconds = minimum_ttl_seconds
        self._checkpoint_interval_seconds = checkpoint_interval_seconds
        self._leases: dict[int, Lease] = {}
        self._epoch = 0
        self._promoted_until = _NEVER
        #: (time, lease id), all of this epoch; live if the lease says that it is queued for this time.
        self._expiries: list[tuple[float, int]] = []
        self._dead_expiries = 0
        self._checkpoints: list[tuple[float, int]] = []
        #: Leases that the last promotion found and that are not yet in the heaps.
        self._unqueued: Iterator[int] = iter(())
        self.is_primary = False
        # Counters for the metrics.
        self.granted = self.revoked = self.renewed = self.expired_total = 0
        #: Of leases that were granted, with etcd's bounds.
        self.ttl_seconds = Histogram(exponential_buckets(1, 2, 24))

    # --- Everybody ---------------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._leases)

    def has(self, lease_id: int) -> bool:
        """Whether a lease exists."""
        return lease_id in self._leases

    def get(self, lease_id: int) -> Lease | None:
        """The lease of an id."""
        return self._leases.get(lease_id)

    def load(self, stored: Iterable[StoredLease]) -> None:
        """Replaces everything by what the store has; TTLs are raised to this member's minimum. The lessor is not
        primary afterwards."""
        self.demote()
        minimum = self._minimum_ttl_seconds
        self._leases = {
            one.lease_id: Lease(one.lease_id, max(one.ttl_seconds, minimum), one.remaining_seconds) for one in stored
        }

    def grant(self, lease_id: int, ttl_seconds: int, now: float) -> Lease:
        """Makes a lease that is not there yet; a TTL below the minimum is raised to it."""
        assert lease_id not in self._leases
        lease = Lease(lease_id, max(ttl_seconds, self._minimum_ttl_seconds))
        self._leases[lease_id] = lease
        self.granted += 1
        self.ttl_seconds.observe(lease.ttl_seconds)
        if self.is_primary:
            lease.epoch = self._epoch
            lease.expiry = now + lease.ttl_seconds
            self._queue(lease, lease.expiry)
            self._schedule_checkpoint(lease, now)
        return lease

    def revoke(self, lease_id: int) -> None:
        """Forgets a lease; whoever waits for its end hears of it. Raises LEASE_NOT_FOUND."""
        lease = self._leases.pop(lease_id, None)
        if lease is None:
            raise errors.LEASE_NOT_FOUND
        self.revoked += 1
        if self.is_primary and lease.queued_in_epoch == self._epoch:
            self._dead_expiries += 1
            self._drop_dead_expiries()

    def note_attachment(self, lease_id: int) -> None:
        """Record that a key was attached to the lease, which invalidates the cached authorization."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.renewable_by = None

    def checkpoint(self, lease_id: int, remaining_seconds: int, now: float) -> Lease | None:
        """Notes what remains of a lease, where 0 takes the note away; gives None when there is no such lease."""
        lease = self._leases.get(lease_id)
        if lease is None:
            return None
        expiry = self.expiry(lease)
        lease.remaining_seconds = remaining_seconds
        lease.is_checkpoint_pending = False
        if self.is_primary:
            # A lease still counted from the promotion would otherwise move with its own checkpoint.
            lease.expiry, lease.epoch = expiry, self._epoch
            self._schedule_checkpoint(lease, now)
        return lease

    def by_expiry(self) -> list[Lease]:
        """All leases, those that expire first in front."""
        return sorted(self._leases.values(), key=self.expiry)

    def expiry(self, lease: Lease) -> float:
        """When a lease expires unless it is kept alive: never, while this member is not primary."""
        if not self.is_primary:
            return _NEVER
        if lease.epoch != self._epoch:
            return self._promoted_until + lease.span_seconds
        return lease.expiry

    # --- The primary -------------------------------------------------------------------------------------------

    def promote(self, now: float, extend_seconds: float) -> None:
        """This member leads now: every lease begins to count again, `extend_seconds` (an election timeout) longer."""
        self.demote()
        self.is_primary = True
        self._epoch += 1
        self._promoted_until = now + extend_seconds
        self._unqueued = iter(list(self._leases))

    def demote(self) -> None:
        """This member leads no more: nothing expires here."""
        self.is_primary = False
        self._promoted_until = _NEVER
        self._expiries, self._checkpoints, self._dead_expiries = [], [], 0
        self._unqueued = iter(())

    def renew(self, lease_id: int, now: float) -> int:
        """Renew a lease and return its TTL.

        Returns 0 if this member is not primary, or if the lease is unknown, has expired or has a checkpoint to clear.
        """
        lease = self._leases.get(lease_id)
        if lease is None or lease.has_checkpoint or not self._restart(lease, now):
            return 0
        self.renewed += 1
        return lease.ttl_seconds

    def extend(self, lease_id: int, now: float) -> None:
        """Keep a lease from expiring while its renewal waits for a quorum."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            self._restart(lease, now)

    def _restart(self, lease: Lease, now: float) -> bool:
        if not self.is_primary or now >= self.expiry(lease):
            return False
        lease.expiry, lease.epoch = now + lease.ttl_seconds, self._epoch
        return True

    def remaining_seconds(self, lease: Lease, now: float) -> int:
        """Whole seconds until a lease expires, for a primary; below 0 when it is long overdue."""
        return math.trunc(self.expiry(lease) - now)

    def enqueue(self, count: int, now: float) -> bool:
        """After a promotion, puts up to `count` leases into the heaps; True when all are in them.

        None comes late: they live for the shortest time to live at least.
        """
        for _ in range(count):
            lease_id = next(self._unqueued, None)
            if lease_id is None:
                return True
            lease = self._leases.get(lease_id)
            if lease is not None and lease.queued_in_epoch != self._epoch:
                self._queue(lease, self.expiry(lease))
                self._schedule_checkpoint(lease, now)
        return False

    def expired(self, now: float, count: int) -> list[int]:
        """Leases to revoke now. Looks at `count` heap entries at most, so there may be more (`has_expired`).

        Each is given again after a while, until it has been revoked: the proposal may get lost.
        """
        found: list[int] = []
        heap = self._expiries
        while count and heap and heap[0][0] <= now:
            count -= 1
            time, lease_id = heapq.heappop(heap)
            lease = self._leases.get(lease_id)
            if lease is None or lease.queued_for != time:
                self._dead_expiries -= 1
                continue
            expiry = self.expiry(lease)
            if expiry > now:
                self._queue(lease, expiry)
            else:
                found.append(lease_id)
                self._queue(lease, now + LEASE_REVOKE_RETRY_SECONDS)
        self.expired_total += len(found)
        return found

    def has_expired(self, now: float) -> bool:
        """Whether `expired` has something to look at."""
        return bool(self._expiries) and self._expiries[0][0] <= now

    def due_checkpoints(self, now: float, count: int) -> list[tuple[int, int]]:
        """(lease id, whole seconds that remain) of leases whose checkpoint is due, `count` at most."""
        found: list[tuple[int, int]] = []
        heap = self._checkpoints
        while len(found) < count and heap and heap[0][0] <= now:
            lease = self._leases.get(heapq.heappop(heap)[1])
            if lease is None:
                continue
            remaining = math.ceil(self.expiry(lease) - now)
            if remaining >= lease.ttl_seconds:
                self._schedule_checkpoint(lease, now)
            elif remaining > 0:
                lease.is_checkpoint_pending = True
                found.append((lease.lease_id, remaining))
        return found

    # --- Heaps -------------------------------------------------------------------------------------------------

    def _queue(self, lease: Lease, time: float) -> None:
        lease.queued_for, lease.queued_in_epoch = time, self._epoch
        heapq.heappush(self._expiries, (time, lease.lease_id))

    def _drop_dead_expiries(self) -> None:
        """Leases with a long time to live that are granted and revoked at once would pile up otherwise."""
        if self._dead_expiries <= len(self._leases) + LEASE_DEAD_ENTRIES:
            return
        epoch = self._epoch
        live = (lease for lease in self._leases.values() if lease.queued_in_epoch == epoch)
        self._expiries = [(lease.queued_for, lease.lease_id) for lease in live]
        heapq.heapify(self._expiries)
        self._dead_expiries = 0

    def _schedule_checkpoint(self, lease: Lease, now: float) -> None:
        interval = self._checkpoint_interval_seconds
        if interval is not None and lease.span_seconds > interval:
            heapq.heappush(self._checkpoints, (now + interval, lease.lease_id))


class AppliedLeases:
    """The `state.lease.leases.LeaseRegistry` of a member. `now` is the lessor's clock."""

    def __init__(self, lessor: Lessor, now: Callable[[], float], keeps_checkpoints: bool = False) -> None:
        self._lessor = lessor
        self._now = now
        self.keeps_checkpoints = keeps_checkpoints

    def has(self, lease_id: int) -> bool:
        return self._lessor.has(lease_id)

    def grant(self, lease_id: int, ttl_seconds: int) -> int:
        return self._lessor.grant(lease_id, ttl_seconds, self._now()).ttl_seconds

    def revoke(self, lease_id: int) -> None:
        self._lessor.revoke(lease_id)

    def checkpoint(self, lease_id: int, remaining_seconds: int) -> int | None:
        lease = self._lessor.checkpoint(lease_id, remaining_seconds, self._now())
        return None if lease is None else lease.ttl_seconds
