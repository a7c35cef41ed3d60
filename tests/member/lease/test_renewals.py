"""Queued keep-alives and TTL queries: batching, limits, response order and leader changes."""

from __future__ import annotations

import math
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.http.routing import PeerIdentity
from dualmode.member.lease.renewals import CONCURRENT_BATCHES
from dualmode.member.lease.service import CONCURRENT_TTL_QUERIES
from dualmode.peer.renewal_batches import MAX_LEASES, NOT_FOUND, RETRY
from tests.member.lease.fakes import FakeCall, FakeStream, Scene


def responses(stream: FakeStream) -> list[tuple[int, int]]:
    return [(response.ID, response.TTL) for response in stream.answers]


def follower(**options: Any) -> Scene:
    scene = Scene(is_primary=False, **options)
    scene.leader.keep_alive_answer, scene.leader.delay_seconds = 60, 1.0
    return scene


async def test_a_burst_from_many_streams_is_forwarded_in_a_few_batches(autojump_clock: Any) -> None:
    scene = follower()
    streams = [FakeStream(*range(20 * number + 1, 20 * number + 21)) for number in range(200)]
    await scene.serve(*streams)
    assert [one for stream in streams for one in responses(stream)] == [(one, 60) for one in range(1, 4001)]
    assert max(map(len, scene.leader.batches)) == MAX_LEASES
    assert len(scene.leader.batches) <= 4000 // MAX_LEASES + 1 + CONCURRENT_BATCHES
    assert trio.current_time() >= 4000 / MAX_LEASES / CONCURRENT_BATCHES, "the number of batches in flight is limited"


@pytest.mark.parametrize(("limit", "streams"), [("max_member_renewals", 4), ("max_stream_renewals", 1)])
async def test_requests_beyond_a_limit_wait(autojump_clock: Any, limit: str, streams: int) -> None:
    scene = follower(**{limit: 5})
    clients = [FakeStream(*range(1, 100 // streams + 1)) for _ in range(streams)]
    await scene.serve(*clients)
    assert all(responses(client) == [(one, 60) for one in range(1, 100 // streams + 1)] for client in clients)
    assert trio.current_time() == pytest.approx(100 / 5)


async def test_responses_keep_their_order_and_an_expired_lease_does_not_delay_other_renewals(
    autojump_clock: Any,
) -> None:
    scene = Scene()
    scene.lessor.grant(1, 2, 0.0)
    live = scene.lessor.grant(2, 60, 0.0)
    await trio.sleep(3)
    blocked, other = FakeStream(1, 2), FakeStream(2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.serve, blocked, other)
        await trio.sleep(1)
        assert (responses(blocked), responses(other), live.expiry) == ([], [(2, 60)], 63)
        scene.lessor.revoke(1)
    assert responses(blocked) == [(1, 0), (2, 60)]


async def test_earlier_requests_get_their_responses_before_a_malformed_one_ends_the_stream(autojump_clock: Any) -> None:
    stream = FakeStream(1, 2)
    stream.requests.append(b"\xff")
    await follower().serve(stream)
    assert responses(stream) == [(1, 60), (2, 60)]
    assert stream.ended_with is not None
    assert stream.ended_with.code is Code.INTERNAL


@pytest.mark.parametrize("new_leader", ["this member", "another member"])
async def test_requests_succeed_across_a_leader_change(autojump_clock: Any, new_leader: str) -> None:
    scene, stream, call = Scene(is_primary=False), FakeStream(9), FakeCall()
    scene.lessor.grant(9, 60, 0.0)
    scene.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.serve, stream)
        nursery.start_soon(call.run_spawned)
        await trio.sleep(3)
        if new_leader == "this member":
            scene.lessor.promote(3.0, 1.0)
        else:
            scene.leader.keep_alive_answer = 60
            scene.leader.time_to_live_answer = pb.LeaseTimeToLiveResponse(ID=9, TTL=60, grantedTTL=60)
    assert (responses(stream), stream.ended_with) == ([(9, 60)], None)
    assert scene.outcome(call, pb.LeaseTimeToLiveRequest()).grantedTTL == 60


async def test_timed_out_renewals_release_their_capacity(autojump_clock: Any) -> None:
    scene, first, second = Scene(is_primary=False, max_member_renewals=2), FakeStream(1, 2), FakeStream(3, 4)
    await scene.serve(first)
    assert (first.ended_with, trio.current_time()) == (errors.TIMEOUT, pytest.approx(7, abs=0.1))
    scene.leader.keep_alive_answer = 60
    await scene.serve(second)
    assert responses(second) == [(3, 60), (4, 60)]


async def test_the_leader_does_not_deny_a_lease_whose_grant_it_has_yet_to_apply(autojump_clock: Any) -> None:
    scene = Scene()

    async def apply_grant() -> None:
        await trio.sleep(0.1)
        scene.lessor.grant(9, 60, trio.current_time())

    scene.leader.confirm = apply_grant  # type: ignore[method-assign]
    assert await scene.service.renew_as_leader([9, 10]) == [60, NOT_FOUND]
    scene.lessor.revoke(9)
    assert (await scene.service.time_to_live_as_leader(9, False)).grantedTTL == 60


async def test_a_forwarded_ttl_query_sees_keys_that_the_leader_has_yet_to_attach(autojump_clock: Any) -> None:
    scene = Scene()
    scene.lessor.grant(9, 60, 0.0)

    async def apply_put() -> None:
        await trio.sleep(0.1)
        scene.rows.keys[9] = [b"a"]

    scene.leader.is_caught_up = False
    scene.leader.confirm = apply_put  # type: ignore[method-assign]
    assert list((await scene.service.time_to_live_as_leader(9, True)).keys) == [b"a"]


async def test_a_leader_that_is_caught_up_needs_no_quorum_for_a_lease_that_it_knows(autojump_clock: Any) -> None:
    scene = Scene()
    scene.leader.is_caught_up = True
    scene.lessor.grant(9, 60, 0.0)
    assert await scene.service.renew_as_leader([9]) == [60]
    assert (await scene.service.time_to_live_as_leader(9, False)).TTL == 60
    assert scene.leader.confirmations == 0


async def test_a_replaced_leader_does_not_deny_a_lease_that_its_successor_may_have_granted(autojump_clock: Any) -> None:
    """An early election or a transfer replaces a leader while its last confirmation is still recent."""
    scene = Scene()
    scene.leader.is_caught_up, scene.leader.confirmation = True, errors.LEADER_CHANGED
    assert await scene.service.renew_as_leader([10]) == [RETRY]
    with pytest.raises(errors.RpcError) as caught:
        await scene.service.time_to_live_as_leader(10, False)
    assert caught.value == errors.LEADER_CHANGED


async def test_a_leader_that_is_slow_to_apply_keeps_leases_alive(autojump_clock: Any) -> None:
    scene = Scene()
    lease = scene.lessor.grant(9, 8, 0.0)
    scene.leader.confirm = trio.sleep_forever  # type: ignore[method-assign]
    assert await scene.service.renew_as_leader([9, 10]) == [8, RETRY]
    scene.leader.is_confirmed = False
    for _ in range(10):
        assert await scene.service.renew_as_leader([9]) == [RETRY]
    assert lease.expiry > trio.current_time()


async def test_ttl_queries_are_limited(autojump_clock: Any) -> None:
    scene, calls = Scene(is_primary=False, max_ttl_queries=80), [FakeCall() for _ in range(101)]
    for call in calls:
        call.peer = PeerIdentity("10.0.0.2:1" if call is calls[-1] else "10.0.0.1:1", is_tls=False)

    async def query(lease_id: int, with_keys: bool) -> pb.LeaseTimeToLiveResponse:
        await trio.sleep(0.1)
        return pb.LeaseTimeToLiveResponse(ID=lease_id, TTL=5)

    scene.leader.time_to_live = query  # type: ignore[method-assign]
    async with trio.open_nursery() as nursery:
        for call in calls:
            scene.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
            nursery.start_soon(call.run_spawned)
            await trio.testing.wait_all_tasks_blocked()
    assert calls[-1].message is not None, "another client still has its share"
    assert [call.error for call in calls if call.message is None] == [errors.TOO_MANY_REQUESTS] * 19
    assert trio.current_time() == pytest.approx(math.ceil(82 / CONCURRENT_TTL_QUERIES) * 0.1)
