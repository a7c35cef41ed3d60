"""The set of leases and their expiry times. The current time is always passed in.

Every member knows every lease, but only the leader (etcd's "primary" lessor) tracks time. It proposes to revoke an
expired lease, and applying that entry removes the lease everywhere. A new leader does not know when leases were last
renewed, so each restarts with its full TTL, or its last checkpoint, plus an election timeout. That covers the renewals
that a replaced leader still acknowledges, so no renewal here may shorten it.

A TTL query is a promise too, which the next leader must keep. It therefore reports `promised_expiry`, which leaves out
the time that only this leader knows of.

`promote` does not visit the leases. It starts a new epoch, and a lease from an older epoch expires one TTL after the
promotion. The expiry task then fills the heap in bounded steps with `enqueue`.

Renewing a lease does not move its heap entry. When the entry comes due too early, it is pushed again with the correct
time. So a renewal is one assignment, and every lease has exactly one live entry.
"""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from dualmode import errors
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.leases import LeaseRow

#: An expired lease that still exists this long after its revocation was proposed is proposed again, as in etcd.
LEASE_REVOKE_RETRY_SECONDS: Final = 3.0
#: The heap is rebuilt when its entries for revoked leases outnumber the leases by this much.
LEASE_DEAD_ENTRIES: Final = 1000

_NEVER: Final = math.inf


def minimum_ttl_seconds(election_timeout_seconds: float) -> int:
    """Return the shortest allowed TTL: 1.5 election timeouts, rounded up as in etcd, to survive an election."""
    return math.ceil(1.5 * election_timeout_seconds)


class Lease:
    """One lease. Times are on the clock that is passed to the lessor."""

    __slots__ = (
        "epoch",
        "expiry",
        "lease_id",
        "promised_expiry",
        "proposed_checkpoint",
        "queued_for",
        "queued_in_epoch",
        "remaining_seconds",
        "renewable_by",
        "ttl_seconds",
    )

    def __init__(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None:
        self.lease_id = lease_id
        #: The granted TTL.
        self.ttl_seconds = ttl_seconds
        #: The remaining TTL at the last checkpoint, or 0 if there is none.
        self.remaining_seconds = remaining_seconds
        #: The number of the last checkpoint that this member has proposed and not cleared, or 0. That checkpoint will
        #: record the old remaining TTL even if the lease is renewed meanwhile.
        self.proposed_checkpoint = 0
        #: The expiry time, and the one that TTL queries report, which is not later. Only valid during `epoch`.
        self.expiry = self.promised_expiry = _NEVER
        self.epoch = 0
        #: The time of the lease's live heap entry, which is only valid during `queued_in_epoch`.
        self.queued_for = _NEVER
        self.queued_in_epoch = 0
        #: The last client identity that was authorized to renew the lease. Reset when a key is attached.
        self.renewable_by: object = None

    @property
    def span_seconds(self) -> int:
        """How long the lease lasts under a new leader: its checkpointed remaining TTL, or else its full TTL."""
        return self.remaining_seconds or self.ttl_seconds

    @property
    def has_checkpoint(self) -> bool:
        """Whether a checkpoint, applied or proposed, would make the next leader use less than the full TTL."""
        return self.remaining_seconds != 0 or self.proposed_checkpoint != 0


class Lessor:
    """All leases of a member. They are changed by applied entries and, on the leader, by keep-alives."""

    def __init__(self, minimum_ttl_seconds: int, checkpoint_interval_seconds: float | None = None) -> None:
        """Create an empty lessor. `checkpoint_interval_seconds` is None if checkpoints are disabled."""
        self._minimum_ttl_seconds = minimum_ttl_seconds
        self._checkpoint_interval_seconds = checkpoint_interval_seconds
        self._leases: dict[int, Lease] = {}
        self._epoch = 0
        self._promoted_until = _NEVER
        self._grace_seconds = 0.0
        #: A heap of (time, lease ID) for this epoch. An entry is live if it matches the lease's `queued_for`.
        self._expiries: list[tuple[float, int]] = []
        self._dead_expiries = 0
        #: The time of the next checkpoint of each long lease, soonest first. Only `due_checkpoints` adds a lease again.
        self._checkpoints: deque[tuple[float, Lease]] = deque()
        #: The number of the last checkpoint that `due_checkpoints` has returned, for any lease.
        self.last_checkpoint = 0
        #: Leases that existed at the last promotion and are not queued yet.
        self._unqueued: Iterator[int] = iter(())
        self.is_primary = False
        # Counters for the metrics.
        self.granted = self.revoked = self.renewed = self.expired_total = 0
        #: The distribution of granted TTLs, with etcd's buckets.
        self.ttl_seconds = Histogram(exponential_buckets(1, 2, 24))

    # --- On every member -----------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._leases)

    def has(self, lease_id: int) -> bool:
        """Return whether the lease exists."""
        return lease_id in self._leases

    def get(self, lease_id: int) -> Lease | None:
        """Return the lease with this ID, or None."""
        return self._leases.get(lease_id)

    def load(self, stored: Iterable[LeaseRow]) -> None:
        """Replace all leases with the stored ones and stop being primary. TTLs are raised to this member's minimum."""
        self.demote()
        minimum = self._minimum_ttl_seconds
        self._leases = {
            record.lease_id: Lease(record.lease_id, max(record.ttl_seconds, minimum), record.remaining_seconds)
            for record in stored
        }

    def grant(self, lease_id: int, ttl_seconds: int, now: float) -> Lease:
        """Create a lease whose ID is not in use. A TTL below the minimum is raised to it."""
        assert lease_id not in self._leases
        lease = Lease(lease_id, max(ttl_seconds, self._minimum_ttl_seconds))
        self._leases[lease_id] = lease
        self.granted += 1
        self.ttl_seconds.observe(lease.ttl_seconds)
        if self.is_primary:
            lease.epoch = self._epoch
            lease.expiry = lease.promised_expiry = now + lease.ttl_seconds
            self._queue(lease, lease.expiry)
            self._schedule_checkpoint(lease, now)
        return lease

    def revoke(self, lease_id: int) -> None:
        """Remove a lease. Raises LEASE_NOT_FOUND."""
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

    def checkpoint(self, lease_id: int, remaining_seconds: int) -> Lease | None:
        """Record a lease's remaining TTL, where 0 clears the checkpoint. Return the lease, or None if it is unknown."""
        lease = self._leases.get(lease_id)
        if lease is None:
            return None
        if self.is_primary:
            self._enter_epoch(lease)  # Its expiry time would otherwise move with the checkpoint.
        lease.remaining_seconds = remaining_seconds
        return lease

    def by_expiry(self) -> list[Lease]:
        """Return all leases, soonest expiry first."""
        return sorted(self._leases.values(), key=self.expiry)

    def expiry(self, lease: Lease) -> float:
        """Return when the lease expires unless it is renewed, or infinity if this member is not primary."""
        if not self.is_primary:
            return _NEVER
        if lease.epoch != self._epoch:
            return self._promoted_until + lease.span_seconds + self._grace_seconds
        return lease.expiry

    def _enter_epoch(self, lease: Lease) -> None:
        """Store the expiry times that a lease of an older epoch got from the promotion."""
        if lease.epoch != self._epoch:
            lease.promised_expiry = self._promoted_until + lease.span_seconds
            lease.expiry, lease.epoch = lease.promised_expiry + self._grace_seconds, self._epoch

    # --- On the leader -------------------------------------------------------------------------------------------

    def promote(self, now: float, extend_seconds: float, grace_seconds: float = 0.0) -> None:
        """Become primary. Every lease restarts, with `extend_seconds` (an election timeout) added.

        `grace_seconds` is added as well, but TTL queries do not report it.
        """
        self.demote()
        self.is_primary = True
        self._epoch += 1
        self._promoted_until, self._grace_seconds = now + extend_seconds, grace_seconds
        self._unqueued = iter(list(self._leases))

    def demote(self) -> None:
        """Stop being primary, so that no lease expires on this member."""
        self.is_primary = False
        self._promoted_until = _NEVER
        self._expiries, self._checkpoints, self._dead_expiries = [], deque(), 0
        self._unqueued = iter(())

    def renew(self, lease_id: int, now: float) -> int:
        """Renew a lease and return its TTL.

        Returns 0 if this member is not primary, or if the lease is unknown, has expired or has a checkpoint to clear.
        """
        lease = self._leases.get(lease_id)
        if lease is None or lease.has_checkpoint or not self._restart(lease, now):
            return 0
        lease.promised_expiry = now + lease.ttl_seconds
        self.renewed += 1
        return lease.ttl_seconds

    def is_renewable(self, lease_id: int, now: float) -> bool:
        """Return whether the lease exists, has not expired and has no checkpoint to clear. Only for the primary."""
        lease = self._leases.get(lease_id)
        return lease is not None and not lease.has_checkpoint and now < self.expiry(lease)

    def extend(self, lease_id: int, now: float) -> None:
        """Keep a lease from expiring while its renewal waits for a quorum."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            self._restart(lease, now)

    def _restart(self, lease: Lease, now: float) -> bool:
        if not self.is_primary:
            return False
        self._enter_epoch(lease)
        if now >= lease.expiry:
            return False
        lease.expiry = max(lease.expiry, now + lease.ttl_seconds)
        return True

    def remaining_seconds(self, lease: Lease, now: float) -> int:
        """Return the whole seconds that a lease is certain to last, negative if it is overdue. Only for the primary."""
        self._enter_epoch(lease)
        if now >= lease.expiry:
            return math.trunc(lease.expiry - now)
        return max(0, math.trunc(lease.promised_expiry - now))

    def enqueue(self, count: int, now: float) -> bool:
        """Queue up to `count` leases after a promotion, and return whether all have been queued.

        No expiry is missed in the meantime, because every lease lasts at least the minimum TTL.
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
        """Return leases to revoke now, examining at most `count` heap entries. `has_expired` reports if more are due.

        A lease is returned again periodically until it is revoked, because a proposal can be lost.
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
        """Return whether a heap entry is due, so that `expired` may return a lease."""
        return bool(self._expiries) and self._expiries[0][0] <= now

    def has_due_checkpoint(self, now: float) -> bool:
        """Return whether `due_checkpoints` may return a lease."""
        return bool(self._checkpoints) and self._checkpoints[0][0] <= now

    def due_checkpoints(self, now: float, count: int) -> list[tuple[int, int]]:
        """Return (lease ID, remaining TTL in seconds) for up to `count` leases whose checkpoint is due."""
        found: list[tuple[int, int]] = []
        queue = self._checkpoints
        while len(found) < count and self.has_due_checkpoint(now):
            _, lease = queue.popleft()
            if self._leases.get(lease.lease_id) is not lease:  # It was revoked, and its ID may be in use again.
                continue
            self._schedule_checkpoint(lease, now)
            remaining = math.ceil(self.expiry(lease) - now)
            if 0 < remaining < lease.ttl_seconds:
                self.last_checkpoint += 1
                lease.proposed_checkpoint = self.last_checkpoint
                found.append((lease.lease_id, remaining))
        return found

    def note_cleared(self, lease_id: int, last_checkpoint: int) -> None:
        """Record that an entry has cleared the lease's checkpoint, and was proposed after `last_checkpoint`.

        A leader's proposals are applied in order or never, so only a later checkpoint can still take effect.
        """
        lease = self._leases.get(lease_id)
        if lease is not None and lease.proposed_checkpoint <= last_checkpoint:
            lease.proposed_checkpoint = 0

    # --- Queues ------------------------------------------------------------------------------------------------

    def _queue(self, lease: Lease, time: float) -> None:
        lease.queued_for, lease.queued_in_epoch = time, self._epoch
        heapq.heappush(self._expiries, (time, lease.lease_id))

    def _drop_dead_expiries(self) -> None:
        """Rebuild the heap if it has many dead entries, which pile up when long-lived leases are revoked early."""
        if self._dead_expiries <= len(self._leases) + LEASE_DEAD_ENTRIES:
            return
        epoch = self._epoch
        live = (lease for lease in self._leases.values() if lease.queued_in_epoch == epoch)
        self._expiries = [(lease.queued_for, lease.lease_id) for lease in live]
        heapq.heapify(self._expiries)
        self._dead_expiries = 0

    def _schedule_checkpoint(self, lease: Lease, now: float) -> None:
        interval = self._checkpoint_interval_seconds
        if interval is not None and lease.ttl_seconds > interval:
            self._checkpoints.append((now + interval, lease))


class AppliedLeases:
    """An adapter from the lessor to `state.leases.LeaseRegistry` that supplies the time from `now`."""

    def __init__(self, lessor: Lessor, now: Callable[[], float], keeps_checkpoints: bool = False) -> None:
        self._lessor = lessor
        self._now = now
        self.keeps_checkpoints = keeps_checkpoints

    def load(self, stored: Iterable[LeaseRow]) -> None:
        self._lessor.load(stored)

    def has(self, lease_id: int) -> bool:
        return self._lessor.has(lease_id)

    def grant(self, lease_id: int, ttl_seconds: int) -> int:
        return self._lessor.grant(lease_id, ttl_seconds, self._now()).ttl_seconds

    def revoke(self, lease_id: int) -> None:
        self._lessor.revoke(lease_id)

    def checkpoint(self, lease_id: int, remaining_seconds: int) -> int | None:
        lease = self._lessor.checkpoint(lease_id, remaining_seconds)
        return None if lease is None else lease.ttl_seconds
