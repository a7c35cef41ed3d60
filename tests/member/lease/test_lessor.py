"""Individual behaviours of the lessor, with explicit times."""

from __future__ import annotations

import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.lease.lessor import (
    LEASE_DEAD_ENTRIES,
    LEASE_REVOKE_RETRY_SECONDS,
    Lessor,
    minimum_ttl_seconds,
)
from dualmode.storage.leases import LeaseRow


def primary_lessor(checkpoint_interval_seconds: float | None = None) -> Lessor:
    lessor = Lessor(2, checkpoint_interval_seconds)
    lessor.promote(0.0, 0.0)
    return lessor


def raised_error(action: object, *arguments: object) -> RpcError:
    with pytest.raises(RpcError) as caught:
        action(*arguments)  # type: ignore[operator]
    return caught.value


@pytest.mark.parametrize(("election_seconds", "minimum"), [(1.0, 2), (0.1, 1), (2.0, 3), (5.0, 8), (50.0, 75)])
def test_the_minimum_ttl_outlasts_an_election(election_seconds: float, minimum: int) -> None:
    """The minimum is 1.5 election timeouts, rounded up to whole seconds."""
    assert minimum_ttl_seconds(election_seconds) == minimum


@pytest.mark.parametrize(
    ("requested", "granted"), [(-5, 2), (0, 2), (1, 2), (2, 2), (3, 3), (9_000_000_000, 9_000_000_000)]
)
def test_a_ttl_below_the_minimum_is_increased_to_the_minimum(requested: int, granted: int) -> None:
    """This lessor's minimum is 2 s. `grant` takes the ID, the TTL and the current time."""
    lease = primary_lessor().grant(1, requested, 0.0)
    assert lease.ttl_seconds == granted


def test_a_negative_lease_id_is_valid() -> None:
    lessor = primary_lessor()
    lessor.grant(-1, 10, 0.0)
    assert lessor.has(-1)


def test_an_expired_lease_is_reported_periodically_until_revoked() -> None:
    """`expired(now, limit)` returns the IDs to revoke, and repeats one only after the retry interval of 3 s."""
    lessor = primary_lessor()
    lessor.grant(7, 10, 5.0)  # ID, TTL, now
    assert lessor.expired(14.9, 10) == []
    assert not lessor.has_expired(14.9)
    assert lessor.has_expired(15.0)
    assert lessor.expired(15.0, 10) == [7]
    assert lessor.expired(17.9, 10) == []
    assert lessor.expired(15.0 + LEASE_REVOKE_RETRY_SECONDS, 10) == [7]
    lessor.revoke(7)
    assert lessor.expired(99.0, 10) == []
    assert raised_error(lessor.revoke, 7) == errors.LEASE_NOT_FOUND


def test_a_renewal_extends_the_expiry() -> None:
    lessor = primary_lessor()
    lease = lessor.grant(7, 10, 0.0)  # ID, TTL, now
    assert lessor.renew(7, 9.0) == 10  # ID, now; returns the TTL
    assert lessor.remaining_seconds(lease, 9.5) == 9
    assert lessor.expired(18.9, 10) == []  # now, limit; returns the expired IDs
    assert lessor.expired(19.0, 10) == [7]


def test_unknown_expired_and_non_primary_renewals_fail() -> None:
    """`renew(id, now)` returns 0 on failure. The primary is the leader's lessor, and `demote` ends that role."""
    lessor = primary_lessor()
    lessor.grant(7, 10, 0.0)  # ID, TTL, now
    assert lessor.renew(8, 0.0) == 0
    assert lessor.renew(7, 10.0) == 0, "an expired lease is not renewed, even before its expiry is reported"
    assert lessor.expired(10.0, 10) == [7]  # now, limit
    assert lessor.renew(7, 11.0) == 0
    lessor.demote()
    assert lessor.renew(7, 0.0) == 0


def test_leases_expire_only_on_the_primary() -> None:
    """A lessor becomes primary when its member is elected leader. Each TTL then restarts, plus an election timeout."""
    lessor = Lessor(2)
    lease = lessor.grant(1, 10, 0.0)  # ID, TTL, now
    assert lessor.expired(1e9, 10) == []  # now, limit
    assert lessor.expiry(lease) == float("inf")
    lessor.promote(100.0, 1.0)  # now, election timeout
    assert lessor.enqueue(10, 100.0)  # schedule up to 10 leases for expiry
    assert lessor.remaining_seconds(lease, 100.0) == 11
    assert lessor.expired(110.9, 10) == []
    assert lessor.expired(111.0, 10) == [1]


def test_an_election_restarts_every_ttl() -> None:
    lessor = primary_lessor()
    lessor.grant(1, 10, 0.0)  # ID, TTL, now
    lessor.grant(2, 20, 0.0)
    lessor.renew(1, 5.0)
    lessor.promote(8.0, 1.0)  # elected at time 8, which adds an election timeout of 1 s to each TTL
    assert [lessor.expiry(lease) for lease in lessor.by_expiry()] == [19.0, 29.0]
    assert lessor.renew(1, 9.0) == 10
    assert lessor.enqueue(10, 9.0)  # schedule up to 10 leases for expiry
    assert lessor.expired(18.9, 10) == []  # now, limit
    assert lessor.expired(19.0, 10) == [1]
    assert lessor.expired(29.0, 10) == [1, 2]


def test_a_lease_that_expired_in_an_earlier_term_is_renewable() -> None:
    """The lease expired but was never revoked, so the next election restarts its TTL."""
    lessor = primary_lessor()
    lessor.grant(1, 10, 0.0)  # ID, TTL, now
    assert lessor.expired(10.0, 10) == [1]  # now, limit
    lessor.promote(11.0, 1.0)  # elected at time 11, with an election timeout of 1 s
    assert lessor.renew(1, 12.0) == 10
    assert lessor.enqueue(10, 12.0)  # schedule up to 10 leases for expiry
    assert lessor.expired(14.0, 10) == []


def test_after_an_election_leases_are_added_to_the_expiry_heap_incrementally() -> None:
    """Each `enqueue(10, now)` adds 10 of the 25 leases, and returns whether all have been added."""
    lessor = Lessor(2)
    lessor.load(LeaseRow(number, 10) for number in range(1, 26))  # ID, TTL
    lessor.promote(0.0, 0.0)  # elected at time 0
    assert [lessor.enqueue(10, 0.0) for _ in range(4)] == [False, False, True, True]
    lessor.revoke(3)
    assert len(lessor.expired(10.0, 100)) == 24  # now, limit


def test_expired_leases_are_returned_in_bounded_batches() -> None:
    lessor = primary_lessor()
    for number in range(1, 1001):
        lessor.grant(number, 10, 0.0)
    rounds = []
    while lessor.has_expired(10.0):
        rounds.append(len(lessor.expired(10.0, 300)))
    assert rounds == [300, 300, 300, 100]
    assert lessor.expired_total == 1000


def test_leases_are_restored_after_a_restart() -> None:
    """A row is (ID, TTL, checkpointed remaining TTL).

    A lease resumes from its checkpoint, or else from its full TTL.
    """
    lessor = Lessor(5)  # the minimum TTL, to which lease 3 is raised
    lessor.load([LeaseRow(1, 10), LeaseRow(2, 100, 30), LeaseRow(3, 1)])
    lessor.promote(0.0, 1.0)  # elected at time 0, which adds an election timeout of 1 s
    assert [(lease.lease_id, lessor.expiry(lease)) for lease in lessor.by_expiry()] == [(3, 6.0), (1, 11.0), (2, 31.0)]
    lessor.checkpoint(2, 0)  # a remaining TTL of 0 clears the checkpoint
    assert lessor.renew(2, 1.0) == 100


def test_repeated_grants_and_revocations_do_not_grow_the_expiry_heap() -> None:
    """A revoked lease leaves a stale heap entry.

    The heap is rebuilt once there are about LEASE_DEAD_ENTRIES of them.
    """
    lessor = primary_lessor()
    lessor.grant(1, 10, 0.0)  # ID, TTL, now
    for number in range(2, 10 * LEASE_DEAD_ENTRIES):
        lessor.grant(number, 9_000_000_000, 0.0)
        lessor.revoke(number)
    assert len(lessor._expiries) <= LEASE_DEAD_ENTRIES + 3
    assert lessor.expired(10.0, 10) == [1]


def test_a_reused_lease_id_gets_its_own_expiry() -> None:
    lessor = primary_lessor()
    lessor.grant(1, 10, 0.0)
    lessor.revoke(1)
    lessor.grant(1, 20, 1.0)
    assert lessor.expired(10.0, 10) == []
    assert lessor._dead_expiries == 0, "the stale heap entry was removed"
    assert lessor.expired(21.0, 10) == [1]


def test_a_lease_granted_again_right_after_an_election_enters_the_expiry_heap_once() -> None:
    """After an election (`promote`), `enqueue` adds the older leases to the heap, but `grant` adds a new one itself."""
    lessor = Lessor(2)
    lessor.grant(1, 10, 0.0)
    lessor.promote(0.0, 0.0)
    lessor.revoke(1)
    lessor.grant(1, 10, 0.0)
    assert lessor.enqueue(10, 0.0)
    assert len(lessor._expiries) == 1


def test_a_checkpoint_records_the_remaining_ttl_for_the_next_leader() -> None:
    """Checkpoints are due every 300 s.

    After an election, a lease lasts for its checkpointed TTL instead of the full one.
    """
    lessor = primary_lessor(300.0)
    short, long = lessor.grant(1, 300, 0.0), lessor.grant(2, 1000, 0.0)  # ID, TTL, now
    lessor.grant(3, 1000, 0.0)
    assert lessor.due_checkpoints(299.0, 10) == []  # now, limit; returns (ID, remaining TTL) pairs
    lessor.renew(3, 300.0)
    assert lessor.due_checkpoints(300.0, 10) == [(2, 700)], "short and recently renewed leases are skipped"
    assert lessor.checkpoint(2, 700) is long  # ID, remaining TTL
    assert lessor.expiry(long) == 1000.0, "a checkpoint does not change the expiry on the current leader"
    assert lessor.due_checkpoints(600.5, 10) == [(2, 400), (3, 700)]
    lessor.promote(700.0, 1.0)  # elected at time 700, which adds an election timeout of 1 s
    assert lessor.expiry(long) == 1401.0
    assert lessor.expiry(short) == 1001.0
    lessor.checkpoint(2, 0)  # clears the checkpoint
    assert lessor.expiry(long) == 1401.0
    lessor.promote(702.0, 0.0)
    assert lessor.expiry(long) == 1702.0
    assert lessor.checkpoint(99, 5) is None


def test_renew_returns_0_until_an_in_flight_checkpoint_is_cleared() -> None:
    """A checkpoint is in flight once `due_checkpoints` returns it. It would undo a renewal at the next election."""
    lessor = primary_lessor(300.0)  # the checkpoint interval
    lessor.grant(1, 1000, 0.0)  # ID, TTL, now
    assert lessor.renew(1, 1.0) == 1000
    assert lessor.due_checkpoints(301.0, 10) == [(1, 700)]
    assert lessor.renew(1, 302.0) == 0
    lessor.checkpoint(1, 0)  # a remaining TTL of 0 clears the checkpoint
    lessor.note_cleared(1, lessor.last_checkpoint)
    assert lessor.renew(1, 304.0) == 1000


def test_checkpoints_are_returned_in_bounded_batches() -> None:
    """Four leases are due for a checkpoint at 300 s, and `due_checkpoints(now, limit)` returns at most 3 per call."""
    lessor = primary_lessor(300.0)
    for number in range(1, 6):
        lessor.grant(number, 1000, 0.0)
    lessor.revoke(2)
    assert [len(lessor.due_checkpoints(300.0, 3)) for _ in range(3)] == [3, 1, 0]


@pytest.mark.parametrize("is_granted_again", [False, True])
def test_a_lease_gets_one_checkpoint_per_interval_however_often_it_is_renewed(is_granted_again: bool) -> None:
    """The lease is renewed, or revoked and granted again, every 210 s for 100 intervals of 300 s."""
    lessor, checkpoints = primary_lessor(300.0), 0
    lease = lessor.grant(1, 600, 0.0)
    for now in range(10, 30_000, 10):
        for lease_id, remaining_seconds in lessor.due_checkpoints(now, 1000):
            lessor.checkpoint(lease_id, remaining_seconds)
            checkpoints += 1
        if now % 210:
            continue
        if is_granted_again:
            lessor.revoke(1)
            lessor.grant(1, 600, now)
        else:
            if lease.has_checkpoint:
                lessor.checkpoint(1, 0)
                lessor.note_cleared(1, lessor.last_checkpoint)
            assert lessor.renew(1, now) == 600
    assert checkpoints == (0 if is_granted_again else 99)


def test_checkpoints_continue_after_a_lost_proposal_until_the_lease_expires() -> None:
    lessor = primary_lessor(300.0)
    lessor.grant(1, 900, 0.0)
    lessor.grant(2, 901, 0.0)
    assert [lessor.due_checkpoints(now, 10) for now in (300, 600, 900, 1200)] == [
        [(1, 600), (2, 601)],
        [(1, 300), (2, 301)],
        [(2, 1)],
        [],
    ]


def test_checkpoints_resume_for_a_lease_that_a_new_leader_found_nearly_expired() -> None:
    lessor = Lessor(2, 300.0)
    lessor.load([LeaseRow(1, 1000, 100)])
    lessor.promote(0.0, 1.0)
    lessor.enqueue(10, 0.0)
    lessor.checkpoint(1, 0)
    assert lessor.renew(1, 0.0) == 1000
    assert lessor.due_checkpoints(300.0, 10) == [(1, 700)]


def test_an_overdue_lease_reports_how_long_ago_it_expired() -> None:
    lessor = primary_lessor()
    lease = lessor.grant(1, 10, 100.0)
    assert [lessor.remaining_seconds(lease, now) for now in (108.5, 110.0, 112.5)] == [1, 0, -2]


def test_the_metrics_count_each_grant_and_revocation() -> None:
    lessor = primary_lessor()
    for lease_id in (1, 2, 3):
        lessor.grant(lease_id, 10, 0.0)
    lessor.revoke(1)
    lessor.revoke(2)
    assert (lessor.granted, lessor.revoked) == (3, 2)
