"""Queued keep-alives and TTL queries: batching, limits, response order and leader changes."""

from __future__ import annotations

import math
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.http.routing import PeerIdentity
from dualmode.member.lease.renewals import CONCURRENT_BATCHES
from dualmode.member.lease.service import CONCURRENT_KEY_QUERIES
from dualmode.peer.renewal_batches import MAX_LEASES, NOT_FOUND, RETRY
from tests.member.lease.fakes import FakeCall, FakeStream, LeaseHarness


def received_ttls(stream: FakeStream) -> list[tuple[int, int]]:
    return [(response.ID, response.TTL) for response in stream.responses]


def follower_harness(**options: Any) -> LeaseHarness:
    leases = LeaseHarness(is_primary=False, **options)
    leases.leader.keep_alive_result, leases.leader.delay_seconds = 60, 1.0
    return leases


async def test_a_burst_from_many_streams_is_forwarded_in_a_few_batches(autojump_clock: Any) -> None:
    """A follower forwards 4,000 keep-alives from 200 streams.

    The fake leader takes 1 s per batch and returns a TTL of 60.
    """
    leases = follower_harness()
    streams = [FakeStream(*range(20 * number + 1, 20 * number + 21)) for number in range(200)]
    await leases.serve(*streams)
    assert [item for stream in streams for item in received_ttls(stream)] == [(item, 60) for item in range(1, 4001)]
    assert max(map(len, leases.leader.batches)) == MAX_LEASES
    assert len(leases.leader.batches) <= 4000 // MAX_LEASES + 1 + CONCURRENT_BATCHES
    assert trio.current_time() >= 4000 / MAX_LEASES / CONCURRENT_BATCHES, "the number of batches in flight is limited"


@pytest.mark.parametrize(("limit", "streams"), [("max_member_renewals", 4), ("max_stream_renewals", 1)])
async def test_renewals_beyond_the_member_or_stream_limit_wait_instead_of_failing(
    autojump_clock: Any, limit: str, streams: int
) -> None:
    """The fake leader takes 1 second per batch, so 100 renewals at 5 in flight take 20 seconds."""
    leases = follower_harness(**{limit: 5})
    clients = [FakeStream(*range(1, 100 // streams + 1)) for _ in range(streams)]
    await leases.serve(*clients)
    assert all(
        received_ttls(client) == [(lease_id, 60) for lease_id in range(1, 100 // streams + 1)] for client in clients
    )
    assert trio.current_time() == pytest.approx(100 / 5)


async def test_responses_keep_their_order_and_an_expired_lease_does_not_delay_other_renewals(
    autojump_clock: Any,
) -> None:
    """Lease 1 has expired, so its response waits for the revocation and delays only the later ones on its stream."""
    leases = LeaseHarness()
    leases.lessor.grant(1, 2, 0.0)  # ID, TTL, now
    live = leases.lessor.grant(2, 60, 0.0)
    await trio.sleep(3)
    blocked, other = FakeStream(1, 2), FakeStream(2)  # the lease IDs that each stream renews
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leases.serve, blocked, other)
        await trio.sleep(1)
        assert (received_ttls(blocked), received_ttls(other), live.expiry) == ([], [(2, 60)], 63)
        leases.lessor.revoke(1)
    assert received_ttls(blocked) == [(1, 0), (2, 60)]


async def test_earlier_requests_get_their_responses_before_a_malformed_one_ends_the_stream(autojump_clock: Any) -> None:
    stream = FakeStream(1, 2)
    stream.requests.append(b"\xff")
    await follower_harness().serve(stream)
    assert received_ttls(stream) == [(1, 60), (2, 60)]
    assert stream.error is not None
    assert stream.error.code is Code.INTERNAL


@pytest.mark.parametrize("new_leader", ["this member", "another member"])
async def test_requests_succeed_across_a_leader_change(autojump_clock: Any, new_leader: str) -> None:
    """A keep-alive and a TTL query for lease 9 arrive while there is no leader. One is elected 3 s later."""
    leases, stream, call = LeaseHarness(is_primary=False), FakeStream(9), FakeCall()
    leases.lessor.grant(9, 60, 0.0)
    leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leases.serve, stream)
        nursery.start_soon(call.run_spawned)
        await trio.sleep(3)
        if new_leader == "this member":
            leases.lessor.promote(3.0, 1.0)
        else:
            leases.leader.keep_alive_result = 60
            leases.leader.time_to_live_result = pb.LeaseTimeToLiveResponse(ID=9, TTL=60, grantedTTL=60)
    assert (received_ttls(stream), stream.error) == ([(9, 60)], None)
    assert leases.outcome(call, pb.LeaseTimeToLiveRequest()).grantedTTL == 60


async def test_timed_out_renewals_release_their_capacity(autojump_clock: Any) -> None:
    """The first stream takes both renewal slots and times out after 7 s without a leader.

    The second can then use them.
    """
    leases, first, second = LeaseHarness(is_primary=False, max_member_renewals=2), FakeStream(1, 2), FakeStream(3, 4)
    await leases.serve(first)
    assert (first.error, trio.current_time()) == (errors.TIMEOUT, pytest.approx(7, abs=0.1))
    leases.leader.keep_alive_result = 60
    await leases.serve(second)
    assert received_ttls(second) == [(3, 60), (4, 60)]


async def test_the_leader_applies_pending_grants_before_reporting_a_lease_as_not_found(autojump_clock: Any) -> None:
    """`confirm` waits until the leader has applied all committed entries.

    Here it applies the grant of lease 9, not 10.
    """
    leases = LeaseHarness()

    async def apply_grant() -> None:
        await trio.sleep(0.1)
        leases.lessor.grant(9, 60, trio.current_time())

    leases.leader.confirm = apply_grant  # type: ignore[method-assign]
    assert await leases.service.renew_as_leader([9, 10]) == [60, NOT_FOUND]
    leases.lessor.revoke(9)
    assert (await leases.service.time_to_live_as_leader(9, False)).grantedTTL == 60


async def test_a_forwarded_ttl_query_sees_keys_that_the_leader_has_yet_to_attach(autojump_clock: Any) -> None:
    """`confirm` waits until the leader has applied all committed entries. Here it applies a put that attaches "a"."""
    leases = LeaseHarness()
    leases.lessor.grant(9, 60, 0.0)

    async def apply_put() -> None:
        await trio.sleep(0.1)
        leases.rows.keys[9] = [b"a"]

    leases.leader.is_caught_up = False
    leases.leader.confirm = apply_put  # type: ignore[method-assign]
    assert list((await leases.service.time_to_live_as_leader(9, True)).keys) == [b"a"]  # lease ID, with keys


async def test_a_leader_that_is_caught_up_needs_no_quorum_for_a_lease_that_it_knows(autojump_clock: Any) -> None:
    """Caught up means that all committed entries are applied. `confirmations` counts the checks with a quorum."""
    leases = LeaseHarness()
    leases.leader.is_caught_up = True
    leases.lessor.grant(9, 60, 0.0)  # ID, TTL, now
    assert await leases.service.renew_as_leader([9]) == [60]
    assert (await leases.service.time_to_live_as_leader(9, False)).TTL == 60
    assert leases.leader.confirmations == 0


async def test_a_replaced_leader_does_not_report_an_unknown_lease_as_not_found(autojump_clock: Any) -> None:
    """Its successor may have granted the lease: a transfer can replace a leader that was recently confirmed."""
    leases = LeaseHarness()
    leases.leader.is_caught_up, leases.leader.confirm_error = True, errors.LEADER_CHANGED
    assert await leases.service.renew_as_leader([10]) == [RETRY]
    with pytest.raises(errors.RpcError) as caught:
        await leases.service.time_to_live_as_leader(10, False)
    assert caught.value == errors.LEADER_CHANGED


async def test_a_leader_that_is_slow_to_apply_keeps_leases_alive(autojump_clock: Any) -> None:
    """While its check with a quorum hangs, the leader responds RETRY where it is unsure, but extends the lease."""
    leases = LeaseHarness()
    lease = leases.lessor.grant(9, 8, 0.0)  # ID, TTL, now
    leases.leader.confirm = trio.sleep_forever  # type: ignore[method-assign]
    assert await leases.service.renew_as_leader([9, 10]) == [8, RETRY]
    leases.leader.is_confirmed = False  # its last confirmation as leader has lapsed
    for _ in range(10):
        assert await leases.service.renew_as_leader([9]) == [RETRY]
    assert lease.expiry > trio.current_time()


@pytest.mark.parametrize("obstacle", [None, "unconfirmed", "replaced", "unknown", "expired"])
async def test_a_batch_is_renewed_immediately_only_if_no_lease_has_to_wait(autojump_clock: Any, obstacle: str) -> None:
    leases = LeaseHarness()
    leases.lessor.grant(1, 60, 0.0)
    if obstacle != "unknown":
        leases.lessor.grant(2, 5 if obstacle == "expired" else 30, 0.0)
    await trio.sleep(20)
    leases.leader.is_confirmed = obstacle != "unconfirmed"
    if obstacle == "replaced":
        leases.lessor.demote()
    results = leases.service.renew_immediately([1, 2])
    assert (results, leases.lessor.renewed) == ((None, 0) if obstacle else ([60, 30], 2))


def leader_with_a_slow_disk(is_confirmed: bool) -> tuple[LeaseHarness, LeaseHarness]:
    """Return a leader that knows lease 1 and applies nothing, and a follower that forwards to it."""
    leader, follower = LeaseHarness(), LeaseHarness(is_primary=False)
    leader.lessor.grant(1, 60, 0.0)
    leader.leader.is_caught_up, leader.leader.is_confirmed = False, is_confirmed
    leader.leader.confirm, leader.leader.confirm_term = trio.sleep_forever, trio.lowlevel.checkpoint
    follower.leader.renew = leader.service.renew_as_leader
    return leader, follower


@pytest.mark.parametrize("is_confirmed", [True, False])
@pytest.mark.parametrize("is_forwarded", [True, False])
async def test_leases_that_the_leader_does_not_know_yet_delay_no_other_renewal(
    autojump_clock: Any, is_confirmed: bool, is_forwarded: bool
) -> None:
    """A new session opens every 0.1 s, each together with a keep-alive of the known lease."""
    leader, follower = leader_with_a_slow_disk(is_confirmed)
    service = (follower if is_forwarded else leader).service
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.run)
        for lease_id in range(2, 2 + 4 * CONCURRENT_BATCHES):
            known, began = FakeStream(1), trio.current_time()
            nursery.start_soon(service.keep_alive, FakeStream(lease_id))
            await service.keep_alive(known)
            assert (received_ttls(known), trio.current_time()) == ([(1, 60)], began)
            await trio.sleep(0.1)
        nursery.cancel_scope.cancel()


async def test_a_missing_lease_is_reported_although_the_leader_is_always_behind(autojump_clock: Any) -> None:
    """The leader applies every entry 2 s late. The first attempt shares its batch with a known lease."""
    leader, follower = leader_with_a_slow_disk(is_confirmed=True)
    leader.leader.confirm = partial(trio.sleep, 2)
    stream = FakeStream(1, 2)
    await follower.serve(stream)
    assert received_ttls(stream) == [(1, 60), (2, NOT_FOUND)]


@pytest.mark.parametrize(("keys", "round_trips"), [(False, 1), (True, math.ceil(82 / CONCURRENT_KEY_QUERIES))])
async def test_waiting_ttl_queries_are_limited_without_locking_out_other_clients(
    autojump_clock: Any, keys: bool, round_trips: int
) -> None:
    """Of one client's 100 queries, 81 are admitted: the limit of 80, plus one from a per-client reserve."""
    leases, calls = LeaseHarness(is_primary=False, max_ttl_queries=80), [FakeCall() for _ in range(101)]
    for call in calls:
        call.peer = PeerIdentity("10.0.0.2:1" if call is calls[-1] else "10.0.0.1:1", is_tls=False)

    async def query(lease_id: int, with_keys: bool) -> pb.LeaseTimeToLiveResponse:
        await trio.sleep(0.1)
        return pb.LeaseTimeToLiveResponse(ID=lease_id, TTL=5)

    leases.leader.time_to_live = query  # type: ignore[method-assign]
    async with trio.open_nursery() as nursery:
        for call in calls:
            leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9, keys=keys).SerializeToString())
            nursery.start_soon(call.run_spawned)
            await trio.testing.wait_all_tasks_blocked()
    assert calls[-1].message is not None, "another client is not limited"
    assert [call.error for call in calls if call.message is None] == [errors.TOO_MANY_REQUESTS] * 19
    assert trio.current_time() == pytest.approx(round_trips * 0.1)


@pytest.mark.parametrize("limit", [1, 5, 100])
async def test_renewals_that_the_leader_postpones_are_all_answered_within_the_limit(autojump_clock: Any, limit) -> None:
    """Overlapping batches fail in part, many times over. `unfinished` has the leases that await a TTL."""
    rng, leases, unfinished = Random(0), follower_harness(max_member_renewals=limit), set()

    async def renew(lease_ids):
        unfinished.update(lease_ids)
        assert len(unfinished) <= limit
        await trio.sleep(rng.random() / 20)
        renewed = {lease_id for lease_id in lease_ids if rng.random() < 0.5}
        unfinished.difference_update(renewed)
        return [60 if lease_id in renewed else RETRY for lease_id in lease_ids]

    leases.leader.renew = renew
    streams = [FakeStream(*range(first, first + 50)) for first in (1, 51, 101)]
    with trio.fail_after(60):
        await leases.serve(*streams)
    assert [item for stream in streams for item in received_ttls(stream)] == [(item, 60) for item in range(1, 151)]


@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_a_leader_that_is_behind_never_reports_a_new_lease_as_missing(autojump_clock: Any, is_confirmed) -> None:
    """Each time, the new lease is first renewed beside a known one, which must not wait, and then alone."""
    leases, _ = leader_with_a_slow_disk(is_confirmed)

    async def apply_grant(lease_id):
        await trio.sleep(1)
        leases.lessor.grant(lease_id, 30, trio.current_time())

    for lease_id in range(2, 2 * CONCURRENT_BATCHES):
        leases.leader.confirm = partial(apply_grant, lease_id)
        assert await leases.service.renew_as_leader([1, lease_id]) == [60, RETRY]
        assert await leases.service.renew_as_leader([lease_id]) == [30]


async def test_a_leader_without_a_quorum_soon_lets_the_follower_ask_its_successor(autojump_clock: Any) -> None:
    leases, _ = leader_with_a_slow_disk(is_confirmed=False)
    leases.leader.confirm_term = trio.sleep_forever
    for lease_ids in ([1], [1, 2]):
        with trio.fail_after(2):
            assert set(await leases.service.renew_as_leader(lease_ids)) == {RETRY}


async def test_each_burst_of_ttl_queries_finds_the_same_room(autojump_clock: Any) -> None:
    """There is no leader, so each query either times out or is refused."""
    leases, waited = LeaseHarness(is_primary=False, max_ttl_queries=4), []
    for _ in range(3):
        calls = [FakeCall() for _ in range(100)]
        async with trio.open_nursery() as nursery:
            for call in calls:
                call.peer = SimpleNamespace(address="127.0.0.1:1")
                leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
                nursery.start_soon(call.run_spawned)
        waited.append(sum(call.error == errors.TIMEOUT for call in calls))
    assert 4 <= min(waited) == max(waited) < 100
