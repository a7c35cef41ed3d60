"""When a proxy counts as cut off, and how soon it reaches a healthy member, on a simulated clock."""

from __future__ import annotations

import itertools
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.client.allowed_addresses import A_LEARNER, NO_LEADER, EndpointInfo
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import ProbedConnection
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.urls import parse_url
from tests.proxy.endpoints.fake_connection import FakeConnection

FROZEN, KILLED, SLOW = "frozen", "killed", "slow"
#: The fault follows a health check immediately, so that the next one is furthest away.
CALM_SECONDS = 4.01


async def within(seconds, is_true):
    """Return whether `is_true` becomes true in time."""
    for _ in range(seconds * 50):
        if is_true():
            return True
        await trio.sleep(0.02)
    return False


class Site:
    """A proxy's endpoints. Each is a string of the members that its dials reach in turn."""

    def __init__(self, endpoints):
        self.states = {}
        self.dials = 0
        self.connections = []
        #: The seconds after the fault at which a stream was told that the proxy is cut off.
        self.cut_offs = []
        self._fault_at = trio.current_time() + CALM_SECONDS
        self._backends = {name: itertools.cycle(name) for name in endpoints}
        targets = [parse_url(f"http://{name}:1") for name in endpoints]
        self.upstreams = Upstreams(targets, self._open, Flusher(), probe=self.probe)

    async def _open(self, target, start_task, dials):
        self.dials += 1
        member = next(self._backends[target.host])
        await trio.sleep(1.25 if self.states.get(member) == SLOW else 0.001)
        await within(10, lambda: self.states.get(member) != FROZEN)
        if self.states.get(member) in (FROZEN, KILLED):
            raise PeerError(f"{target}: unreachable")
        connection = FakeConnection(target)
        connection.member = member
        self.connections.append(connection)
        return ProbedConnection(connection, await self.probe(connection))

    async def probe(self, connection):
        if await within(3, lambda: self.states.get(connection.member) != FROZEN):
            connection.received_at, state = trio.current_time(), self.states.get(connection.member, "")
            return EndpointInfo(1, "" if state == SLOW else state, member_id=ord(connection.member))
        return EndpointInfo(problem="no response", is_silent=True)

    async def stream(self):
        while True:
            await self.upstreams.cut_off_detector.wait()
            self.cut_offs.append(trio.current_time() - self._fault_at)

    def fail(self, **states):
        self.states |= states
        for connection in self.connections:
            if states.get(connection.member) == KILLED:
                connection.abort()

    def has_no_spare_connections(self):
        targets = [one.target for one in self.connections if one.is_open]
        return len(targets) == len(set(targets))

    async def seconds_until_moved(self):
        def has_moved():
            ready = self.upstreams.ready
            return ready is not None and self.states.get(ready.member, SLOW) == SLOW

        assert await within(20, has_moved)
        return trio.current_time() - self._fault_at


@asynccontextmanager
async def running(endpoints, streams=1):
    site = Site(endpoints)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.upstreams.run)
        await trio.sleep(1)
        for _ in range(streams):
            nursery.start_soon(site.stream)
        await trio.sleep(CALM_SECONDS - 1)
        yield site
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("endpoints", "states", "seconds"),
    [
        ("abc", {"a": FROZEN}, 5.1),
        ("abc", {"a": KILLED}, 0.1),
        ("abc", {"a": NO_LEADER}, 2.1),
        ("abcde", {"a": FROZEN, "b": FROZEN}, 5.3),
        ("abcde", {"a": KILLED, "b": FROZEN}, 0.3),
        ("abcde", {"a": NO_LEADER, "b": FROZEN}, 2.3),
        ("abc", {"a": FROZEN, "b": SLOW, "c": SLOW}, 5.6),
        (["aaab"], {"a": FROZEN}, 5.3),
    ],
)
async def test_a_proxy_that_can_reach_a_healthy_member_moves_there_and_is_never_cut_off(
    endpoints, states, seconds, autojump_clock
):
    """A lease of 10 s can have as little as 6 s left at the fault."""
    async with running(endpoints) as site:
        site.fail(**states)
        assert await site.seconds_until_moved() < seconds
        await trio.sleep(30)
        assert site.cut_offs == []
        assert site.has_no_spare_connections()


@pytest.mark.parametrize(
    ("endpoints", "states", "seconds"),
    [
        ("a", {"a": FROZEN}, 4),
        ("a", {"a": KILLED}, 3),
        ("abc", dict.fromkeys("abc", FROZEN), 4),
        ("abc", dict.fromkeys("abc", KILLED), 3),
        ("abc", {"a": KILLED, "b": FROZEN, "c": FROZEN}, 3),
        ("abc", {"a": FROZEN, "b": FROZEN, "c": NO_LEADER}, 4),
        ("ab", {"a": FROZEN, "b": A_LEARNER}, 4),
        ("ab", {"a": FROZEN, "b": NO_LEADER}, 4),
        (["abc"], {"a": FROZEN, "b": FROZEN, "c": NO_LEADER}, 4),
        (["abc", "a", "b", "c"], {"a": FROZEN, "b": FROZEN, "c": NO_LEADER}, 4),
        ("abcde", dict.fromkeys("abc", FROZEN) | dict.fromkeys("de", NO_LEADER), 4),
        ("abc", {"a": FROZEN, "b": NO_LEADER, "c": NO_LEADER}, 7),
    ],
)
async def test_a_proxy_without_a_healthy_member_is_cut_off_until_one_returns(
    endpoints, states, seconds, autojump_clock
):
    async with running(endpoints) as site:
        site.fail(**states)
        await trio.sleep(seconds + 1.1)
        assert site.cut_offs == pytest.approx([seconds, seconds + 0.5, seconds + 1], abs=0.02)
        site.states.clear()
        await trio.sleep(30)
        assert len(site.cut_offs) == 3


@pytest.mark.parametrize("delay_seconds", [0.3, 0.7, 1.2, 1.6, 1.9])
async def test_a_broken_connection_is_waited_for_equally_long_at_any_moment(delay_seconds, autojump_clock):
    async with running("a") as site:
        await trio.sleep(delay_seconds)
        site.fail(a=KILLED)
        await trio.sleep(3.1)
        assert site.cut_offs == pytest.approx([delay_seconds + 3], abs=0.02)


@pytest.mark.parametrize(("state", "seconds"), [(FROZEN, 3.9), (KILLED, 2.4)])
async def test_a_short_outage_of_the_only_member_goes_unnoticed(state, seconds, autojump_clock):
    async with running("a") as site:
        site.fail(a=state)
        await trio.sleep(seconds)
        site.states.clear()
        await trio.sleep(30)
        assert site.cut_offs == []


@pytest.mark.parametrize("others", ["bc", "bcde"])
async def test_a_long_election_is_no_cut_off_and_is_followed_by_a_failover(others, autojump_clock):
    """The health check looks for another member during the election, and would next do so after 10 s."""
    async with running("a" + others) as site:
        frozen = site.upstreams.ready
        site.fail(a=FROZEN, **dict.fromkeys(others, NO_LEADER))
        await trio.sleep(5.6)
        site.states = {"a": FROZEN}
        assert await site.seconds_until_moved() < 6.1
        await trio.sleep(10)  # The health check's own dial of the frozen member has then timed out.
        assert (site.cut_offs, frozen.is_aborted) == ([], True)
        assert site.has_no_spare_connections()


async def test_an_election_excuses_nothing_once_its_members_have_fallen_silent(autojump_clock):
    async with running("abc") as site:
        site.fail(a=FROZEN, b=NO_LEADER, c=NO_LEADER)
        await trio.sleep(4.1)
        site.fail(b=FROZEN, c=FROZEN)
        await trio.sleep(2)
        assert site.cut_offs[0] == pytest.approx(6, abs=0.02)


@pytest.mark.parametrize(("endpoints", "frozen_seconds"), [("a", 4.5), ("abc", 4.5), ("abc", 5.7)])
async def test_the_search_aborts_no_calls_at_a_member_that_wakes_up(endpoints, frozen_seconds, autojump_clock):
    """After 5 s, the health check has failed, and has found no other member. Those recover at the same moment."""
    async with running(endpoints) as site:
        connection = site.upstreams.ready
        site.fail(a=FROZEN, **dict.fromkeys("bc", "" if frozen_seconds < 5 else NO_LEADER))
        await trio.sleep(frozen_seconds)
        site.states = {"a": SLOW}
        connection.received_at = trio.current_time()
        await trio.sleep(0.9)
        assert (connection.is_aborted, site.upstreams.ready.member) == (False, "a")


async def test_only_a_probe_that_finds_a_healthy_member_counts_as_one(autojump_clock):
    async with running("a") as site:
        upstreams, began = site.upstreams, trio.current_time()
        assert began - 2 < upstreams.healthy_at < began
        checked_at = upstreams.healthy_at
        site.fail(a=NO_LEADER)
        await trio.sleep(3)
        assert upstreams.healthy_at == checked_at
        site.states.clear()
        assert await upstreams.finds_leader()
        assert upstreams.healthy_at == began + 3
        await trio.sleep(5)
        assert site.has_no_spare_connections()


async def test_the_first_round_keeps_to_the_order_because_it_chooses_the_cluster(autojump_clock):
    site = Site("ab")
    site.states["a"] = SLOW
    with trio.move_on_after(2):
        await site.upstreams.run()
    assert [one.member for one in site.connections] == ["a", "b"]


@pytest.mark.parametrize(("state", "seconds"), [(FROZEN, 5.5), (KILLED, 3)])
async def test_a_silence_counts_as_a_pause_until_a_health_check_would_have_failed(state, seconds, autojump_clock):
    async with running("a") as site:
        site.fail(a=state)
        while True:
            await site.upstreams.cut_off_detector.wait()
            if site.upstreams.cut_off_detector.is_more_than_pause:
                break
        await wait_all_tasks_blocked()
        assert site.cut_offs[-1] == pytest.approx(seconds, abs=0.02)


async def test_a_connection_without_a_free_stream_causes_no_search(autojump_clock):
    """Its health checks use another connection, so it is silent."""
    async with running("a") as site:
        site.upstreams.ready.can_open_stream = False
        await trio.sleep(20)
        assert site.dials <= 11


async def test_a_thousand_streams_cause_no_more_dials_than_one(autojump_clock):
    dials = []
    for streams in (1, 1000):
        async with running("abc", streams) as site:
            assert site.dials == 3, "a healthy endpoint causes no search"
            site.fail(a=FROZEN)
            await trio.sleep(10)
            await wait_all_tasks_blocked()
            dials.append(site.dials)
    assert dials[0] == dials[1] < 25


async def test_only_the_rounds_dial_in_an_outage_without_streams(autojump_clock):
    async with running("a", streams=0) as site:
        site.fail(a=KILLED)
        await trio.sleep(60)
        assert site.dials < 62
