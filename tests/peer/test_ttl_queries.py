"""Concurrent TTL queries share round trips to the leader, on few connections."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from dualmode import errors
from dualmode.api import leasepb
from dualmode.errors import PeerError, RpcError
from dualmode.peer import renewal_batches, ttl_batches
from dualmode.peer.client import PeerClient
from dualmode.peer.connections import Response
from dualmode.peer.ttl_batches import Ttl
from dualmode.peer.ttl_queries import CONCURRENT_BATCHES, CONCURRENT_SINGLE_QUERIES, TtlQueries
from tests.peer.fakes import running_peer


class Leader:
    """A leader with a round trip of 1 s. A lease's granted TTL is its ID, and the revision counts the requests."""

    def __init__(self, takes_batches: bool = True) -> None:
        self.takes_batches = takes_batches
        self.requests = self.in_flight = self.most_in_flight = 0
        self.queries = TtlQueries(self.request)

    async def request(self, method: bytes, url: str, path: bytes, body: bytes) -> Response:
        self.requests = revision = self.requests + 1
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        await trio.sleep(1)
        self.in_flight -= 1
        if path != ttl_batches.PATH:
            found = {"grantedTTL": leasepb.LeaseInternalRequest.FromString(body).LeaseTimeToLiveRequest.ID}
            return Response(200, leasepb.LeaseInternalResponse(LeaseTimeToLiveResponse=found).SerializeToString())
        if not self.takes_batches:
            return Response(404, b"404 page not found")
        return Response(200, ttl_batches.encode([Ttl(one, 1, revision) for one in renewal_batches.decode(body)]))

    async def check(self, lease_id: int) -> None:
        """Query a lease. The result must be its own, and from a request that began after the query."""
        earlier = self.requests
        found = await self.queries.query("leader", lease_id, False)
        assert found.grantedTTL == lease_id
        assert found.header.revision > earlier or not self.takes_batches

    async def check_many(self, count: int, interval_seconds: float = 0) -> None:
        async with trio.open_nursery() as nursery:
            for lease_id in range(1, count + 1):
                nursery.start_soon(self.check, lease_id)
                if interval_seconds:
                    await trio.sleep(interval_seconds)


async def test_simultaneous_queries_take_one_round_trip(autojump_clock) -> None:
    await Leader().check_many(1000)
    assert trio.current_time() == 1


async def test_queries_that_arrive_one_by_one_wait_for_at_most_one_more_round_trip(autojump_clock) -> None:
    leader = Leader()
    await leader.check_many(96, 0.001)
    assert trio.current_time() == pytest.approx(2)
    assert leader.most_in_flight == CONCURRENT_BATCHES


async def test_a_leader_without_batches_gets_single_queries_and_is_offered_batches_again_later(autojump_clock) -> None:
    leader = Leader(takes_batches=False)
    await leader.check_many(96)
    await leader.check_many(96)
    assert (leader.requests, leader.most_in_flight) == (1 + 2 * 96, CONCURRENT_SINGLE_QUERIES)
    await trio.sleep(60)
    leader.takes_batches, leader.requests = True, 0
    await leader.check_many(96)
    assert leader.requests == 1


@pytest.mark.parametrize("timeout_seconds", [0.5, 1.5], ids=["while waiting", "in flight"])
async def test_a_cancelled_query_does_not_fail_the_others_in_its_batch(autojump_clock, timeout_seconds) -> None:
    leader = Leader()

    async def impatient() -> None:
        with trio.move_on_after(timeout_seconds):
            await leader.check(1)

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.check_many, CONCURRENT_BATCHES, 0.001)
            await trio.sleep(0.1)
            nursery.start_soon(impatient)
            await trio.sleep(0.1)
            await leader.check(2)


@pytest.mark.parametrize("response", [Response(500, bytes(24)), Response(200, b""), Response(200, bytes(25))])
async def test_a_malformed_response_is_not_taken_for_a_missing_lease(response) -> None:
    async def request(*_):
        return response

    with pytest.raises(PeerError, match="unexpected response"):
        await TtlQueries(request).query("leader", 1, False)


async def test_each_query_of_a_batch_gets_its_own_outcome(tmp_path: Path) -> None:
    async with running_peer(0xA, tmp_path) as node:
        client, outcomes, describe = PeerClient(None), {}, node.service.time_to_live

        async def time_to_live(lease_id: int, with_keys: bool) -> bytes:
            if refusal := {6: errors.NOT_LEADER, 7: errors.LEASE_NOT_FOUND}.get(lease_id):
                raise refusal
            return await describe(lease_id, with_keys)

        async def query(lease_id: int) -> None:
            try:
                found = await client.time_to_live(node.url, lease_id, False)
                outcomes[found.ID] = found.TTL, found.grantedTTL
            except (PeerError, RpcError) as error:
                outcomes[lease_id] = "missing" if error == errors.LEASE_NOT_FOUND else "retry"

        node.service.time_to_live = time_to_live
        async with trio.open_nursery() as nursery:
            for lease_id in (-5, 6, 7):
                nursery.start_soon(query, lease_id)
        await client.close()
    assert outcomes == {-5: (9, 60), 6: "retry", 7: "missing"}
