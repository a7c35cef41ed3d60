"""Load balancing across members that fail, recover and become unhealthy."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import trio.testing

from dualmode.client.channel import Channel
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.load_balancing import POLICIES, LoadBalancer
from dualmode.urls import parse_address
from tests.edge.peers import serving, until
from tests.proxy.forwarding.test_grpc_route import OPTIONS, PUT, RANGE, Member
from tests.proxy.mock_members import forwarding_to, upstreams_to


@asynccontextmanager
async def spread_over(count: int, policy: str) -> AsyncIterator[tuple[Channel, list[Member], Upstreams]]:
    """Yield a channel to a proxy that is connected to all its members."""
    members = [Member(b"m%d" % number) for number in range(count)]
    async with AsyncExitStack() as stack:
        for member in members:
            member.server, address = await stack.enter_async_context(serving(member.mux()))
            member.url = f"http://{address}"
        targets = [parse_address(member.url) for member in members]
        balancer = LoadBalancer(POLICIES[policy])
        upstreams = upstreams_to(targets, lambda: ClientConnection(OPTIONS), 1.0, balancer)
        channel, _ = await stack.enter_async_context(forwarding_to(upstreams))
        await until(lambda: len(upstreams.connections()) == count)
        yield channel, members, upstreams


async def ask(channel: Channel, path: str) -> bytes:
    """Make a call and return the name of the member that responded."""
    stream = await channel.stream(path)
    await stream.send(b"")
    await stream.close_send()
    return [message async for message in stream][-1]


async def test_round_robin_skips_a_lost_member() -> None:
    async with spread_over(3, "round-robin") as (channel, members, upstreams):
        assert {await ask(channel, PUT) for _ in range(3)} == {b"m0", b"m1", b"m2"}
        lost = next(one for one in members if parse_address(one.url) != upstreams.order()[0])
        await lost.server.close(drain_seconds=0)
        await until(lambda: len(upstreams.connections()) == 2)
        assert upstreams.balancer is not None
        assert upstreams.balancer.lost == 1
        assert {await ask(channel, PUT) for _ in range(4)} == {one.name for one in members if one is not lost}


async def test_round_robin_alternates_when_heads_arrive_before_their_messages() -> None:
    async with spread_over(2, "round-robin") as (channel, _, _):
        names = set()
        for _ in range(2):
            stream = await channel.stream(PUT)
            await trio.testing.wait_all_tasks_blocked(0.01)
            await stream.send(b"")
            await stream.close_send()
            names.add([message async for message in stream][-1])
        assert names == {b"m0", b"m1"}


async def test_other_members_serve_immediately_when_the_active_one_is_lost() -> None:
    async with spread_over(2, "round-robin") as (channel, members, upstreams):
        used = next(one for one in members if parse_address(one.url) == upstreams.order()[0])
        (other,) = (one for one in members if one is not used)
        await used.server.close(drain_seconds=0)
        await until(lambda: upstreams.ready is None or upstreams.ready.target == parse_address(other.url))
        assert [await ask(channel, PUT) for _ in range(3)] == [other.name] * 3


async def test_possible_writes_go_to_the_leader() -> None:
    async with spread_over(3, "leader-first") as (channel, members, upstreams):
        assert upstreams.balancer is not None
        leading = upstreams.connections()[-1]
        name = next(one.name for one in members if parse_address(one.url) == leading.target)
        first = next(one.name for one in members if parse_address(one.url) == upstreams.order()[0])
        upstreams.balancer.judge(leading, "", True)
        assert [await ask(channel, PUT), await ask(channel, RANGE)] == [name, first]
        assert upstreams.for_call(b"/v3/kv/put") is leading
        assert upstreams.for_call(b"/v3/kv/range") is upstreams.ready
        upstreams.balancer.judge(leading, "", False)
        assert await ask(channel, PUT) == first


async def test_an_unhealthy_member_is_skipped_until_it_recovers() -> None:
    async with spread_over(2, "round-robin") as (channel, _, upstreams):
        assert upstreams.balancer is not None
        other = upstreams.connections()[-1]
        upstreams.balancer.judge(other, "no leader", False)
        assert len({await ask(channel, PUT) for _ in range(4)}) == 1
        upstreams.balancer.judge(other, "", False)
        assert len({await ask(channel, PUT) for _ in range(4)}) == 2


async def test_balancing_follows_membership_changes() -> None:
    async with spread_over(3, "least-in-flight") as (channel, members, upstreams):
        gone = upstreams.connections()[-1]
        kept = [target for target in upstreams.order() if target != gone.target]
        upstreams.set_targets(kept)
        await until(lambda: len(upstreams.connections()) == 2)
        assert not gone.is_open
        upstreams.set_targets([*kept, gone.target])
        await until(lambda: len(upstreams.connections()) == 3)
        assert {await ask(channel, PUT) for _ in range(6)} == {one.name for one in members}
