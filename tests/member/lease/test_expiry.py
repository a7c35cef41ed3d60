"""The task that revokes expired leases, on a virtual clock."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors, limits
from dualmode.member.lease.expiry import LEASE_REVOKES_IN_FLIGHT, LeaseExpiry
from dualmode.member.lease.lessor import LEASE_REVOKE_RETRY_SECONDS
from dualmode.member.state import requests
from tests.member.lease.fakes import LeaseHarness


@asynccontextmanager
async def running_expiry(leases: LeaseHarness, **bounds: int) -> AsyncIterator[LeaseExpiry]:
    expiry = LeaseExpiry(leases.lessor, leases.leader, leases.propose, extend_seconds=1.0, **bounds)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expiry.run)
        yield expiry
        nursery.cancel_scope.cancel()


async def test_an_expired_lease_is_revoked_at_the_next_periodic_check(autojump_clock: Any) -> None:
    """The lease expires after 5 s, and the check runs every 0.5 s."""
    leases = LeaseHarness(is_primary=False)
    async with running_expiry(leases) as expiry:
        expiry.on_term_begun()  # this member becomes the leader
        leases.lessor.grant(1, 5, trio.current_time())  # ID, TTL, now
        leases.rows.save(1, 5)
        await trio.sleep(4.9)
        assert leases.lessor.has(1)
        await trio.sleep(0.7)
        assert not leases.lessor.has(1)
        assert leases.rows.saved == {}


async def test_a_follower_revokes_nothing(autojump_clock: Any) -> None:
    """`on_term_begun` makes this member the leader, and `on_leadership(False)` a follower.

    The election timeout is 1 s.
    """
    leases = LeaseHarness(is_primary=False)
    leases.lessor.grant(1, 5, trio.current_time())  # ID, TTL, now
    leases.rows.save(1, 5)
    async with running_expiry(leases) as expiry:
        await trio.sleep(60)
        assert leases.lessor.has(1)
        expiry.on_term_begun()
        await trio.sleep(5.9)
        assert leases.lessor.has(1), "a new leader grants the full TTL plus an election timeout"
        expiry.on_leadership(False)
        await trio.sleep(60)
        assert leases.lessor.has(1)
        expiry.on_term_begun()
        await trio.sleep(6.6)
        assert not leases.lessor.has(1)


async def test_concurrent_revocations_are_bounded(autojump_clock: Any) -> None:
    """All leases expire after 5 s. Their revocations wait in `proposed` until the test calls `apply`."""
    leases = LeaseHarness(applies_immediately=False)
    count = 4 * LEASE_REVOKES_IN_FLIGHT
    for number in range(1, count + 1):
        leases.lessor.grant(number, 5, trio.current_time())
        leases.rows.save(number, 5)
    async with running_expiry(leases):
        await trio.sleep(5.6)
        peak_in_flight = 0
        started = trio.current_time()
        while len(leases.lessor):
            peak_in_flight = max(peak_in_flight, len(leases.proposed))
            leases.apply()
            await trio.testing.wait_all_tasks_blocked()
        assert peak_in_flight == LEASE_REVOKES_IN_FLIGHT
        assert trio.current_time() - started < limits.LEASE_EXPIRY_INTERVAL_SECONDS, (
            "the next batch does not wait for the timer"
        )


async def test_a_revocation_that_timed_out_is_proposed_again(autojump_clock: Any) -> None:
    leases = LeaseHarness(applies_immediately=False)
    leases.lessor.grant(1, 5, trio.current_time())
    leases.rows.save(1, 5)
    async with running_expiry(leases):
        await trio.sleep(5.6)
        leases.proposed.popleft()[2].fail(errors.TIMEOUT())
        await trio.sleep(LEASE_REVOKE_RETRY_SECONDS + limits.LEASE_EXPIRY_INTERVAL_SECONDS)
        ((kind, request, _),) = leases.proposed
        assert (kind, request.ID) == (requests.LEASE_REVOKE, 1)


async def test_failed_revocations_make_room_for_later_ones(autojump_clock: Any) -> None:
    leases = LeaseHarness(applies_immediately=False)
    for number in range(1, LEASE_REVOKES_IN_FLIGHT + 1):
        leases.lessor.grant(number, 5, trio.current_time())
        leases.rows.save(number, 5)
    async with running_expiry(leases):
        await trio.sleep(5.6)
        while leases.proposed:
            leases.proposed.popleft()[2].fail(errors.TIMEOUT())
        await trio.sleep(LEASE_REVOKE_RETRY_SECONDS + limits.LEASE_EXPIRY_INTERVAL_SECONDS)
        assert len(leases.proposed) == LEASE_REVOKES_IN_FLIGHT


async def test_a_rejected_revocation_is_proposed_again(autojump_clock: Any) -> None:
    """The lease expires after 5 s, while proposals are refused. The revocation is retried 3 s later."""
    leases = LeaseHarness()
    leases.lessor.grant(1, 5, trio.current_time())
    leases.rows.save(1, 5)
    leases.propose_error = errors.TOO_MANY_REQUESTS
    async with running_expiry(leases):
        await trio.sleep(6)
        assert leases.lessor.has(1)
        leases.propose_error = None
        await trio.sleep(4)
        assert not leases.lessor.has(1)


@pytest.mark.parametrize("is_leader", [True, False])
async def test_an_unconfirmed_leader_confirms_leadership_before_revoking(autojump_clock: Any, is_leader: bool) -> None:
    """etcd#15247: a leader stuck in a slow sync revoked all leases although others had kept them alive."""
    leases = LeaseHarness()
    leases.lessor.grant(1, 5, trio.current_time())  # ID, TTL, now
    leases.rows.save(1, 5)
    leases.leader.is_confirmed = False  # no quorum has recently confirmed that this member leads
    leases.leader.confirm_error = None if is_leader else errors.LEADER_CHANGED
    async with running_expiry(leases):
        await trio.sleep(4)
        assert leases.leader.confirmations == 0, "leadership is confirmed only when a lease has expired"
        await trio.sleep(2)
        assert leases.leader.confirmations > 0
        assert leases.lessor.has(1) is not is_leader


async def test_the_remaining_ttl_is_checkpointed_after_the_checkpoint_interval(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    leases.lessor._checkpoint_interval_seconds = 300.0
    leases.lessor.grant(1, 1000, trio.current_time())  # ID, TTL, now
    async with running_expiry(leases):
        await trio.sleep(301)
        lease = leases.lessor.get(1)
        assert lease is not None
        assert lease.remaining_seconds == 700
        assert leases.rows.saved == {1: (1000, 700)}  # the stored TTL and remaining TTL


async def test_many_leases_all_expire_after_an_election(autojump_clock: Any) -> None:
    """A new leader schedules its 35 leases 10 at a time. Each lasts its TTL of 5 s plus an election timeout of 1 s."""
    leases = LeaseHarness(is_primary=False)
    for number in range(1, 36):
        leases.lessor.grant(number, 5, 0.0)
        leases.rows.save(number, 5)
    async with running_expiry(leases, enqueue_step=10) as expiry:
        expiry.on_term_begun()
        await trio.sleep(6.6)
        assert len(leases.lessor) == 0


@pytest.mark.parametrize(("may_follow_etcd", "expiry_seconds"), [(False, 6.0), (True, 7.0)])
async def test_a_new_leader_extends_leases_that_its_predecessor_may_still_have_renewed(
    autojump_clock: Any, may_follow_etcd: bool, expiry_seconds: float
) -> None:
    """A renewal does not shorten the extension, and the reported TTL is only what the next leader would honour.

    The TTL of 5 s is extended by one election timeout (1 s), or by two if the predecessor may have been etcd.
    """
    leases = LeaseHarness(is_primary=False)
    leases.leader.may_follow_etcd = may_follow_etcd
    lease = leases.lessor.grant(1, 5, 0.0)
    async with running_expiry(leases) as expiry:
        expiry.on_term_begun()
    assert (leases.lessor.expiry(lease), leases.lessor.remaining_seconds(lease, 0.0)) == (expiry_seconds, 6)
    assert leases.lessor.renew(1, 0.25) == 5  # lease ID, now; returns the TTL
    assert (leases.lessor.expiry(lease), leases.lessor.remaining_seconds(lease, 0.25)) == (expiry_seconds, 5)
    assert leases.lessor.remaining_seconds(lease, expiry_seconds - 0.1) == 0


async def test_any_number_of_rejected_revocations_leaves_the_same_room_for_later_ones(autojump_clock: Any) -> None:
    leases = LeaseHarness(applies_immediately=False)
    for number in range(1, 2 * LEASE_REVOKES_IN_FLIGHT):
        leases.lessor.grant(number, 5, trio.current_time())
    leases.propose_error = errors.TOO_MANY_REQUESTS
    async with running_expiry(leases):
        await trio.sleep(30)
        leases.propose_error = None
        await trio.sleep(10)
        assert len(leases.proposed) == LEASE_REVOKES_IN_FLIGHT
