"""How often an endpoint is dialled, on a simulated clock."""

from itertools import pairwise

import pytest
import trio

from dualmode.client.allowed_addresses import A_LEARNER, NO_LEADER
from tests.proxy.endpoints.model import FROZEN, KILLED, STRAY, Site, url


def pauses(times):
    return [after - before for before, after in pairwise(times)]


async def test_a_failover_needs_no_dial(autojump_clock):
    async with Site("abc").running(60) as site:
        assert [len(site.dials[name]) for name in "abc"] == [1, 1, 1]
        site.dial_seconds.update(b=100, c=100)
        site.set(a=KILLED)
        assert await site.seconds_until_served() < 0.01
        assert [len(site.dials[name]) for name in "bc"] == [1, 1]


async def test_an_unreachable_endpoint_is_dialled_more_rarely_but_each_outage_begins_afresh(autojump_clock):
    """Jitter lengthens each pause by up to a fifth."""
    async with Site("ab", failure_wait_seconds=2).running() as site:
        for _ in range(2):
            site.dials.clear()
            site.set(b=KILLED)
            await trio.sleep(100)
            found = pauses(site.dials["b"])
            assert 2 <= found[0] <= 2.41
            assert found[0] < found[2] < found[3]
            assert 15 <= found[-1] <= max(found) <= 18.01
            site.set(b="")
            await trio.sleep(21)
            assert site.open_members() == "ab"


@pytest.mark.parametrize("state", [STRAY, A_LEARNER, KILLED])
async def test_an_endpoint_that_is_known_to_be_unsuitable_is_dialled_at_most_twice_a_minute(state, autojump_clock):
    """The member list lacks b, so that it counts as removed once it is down. It also closes every connection."""
    site = Site("ab", is_listed=lambda target: state != KILLED)
    site.set(b=state)
    async with site.running():
        del site.dials["b"][:-1]
        for _ in range(300):
            await trio.sleep(1)
            for connection in site.upstreams.pool.connections(url("b")):
                connection.close()
        assert min(pauses(site.dials["b"])) >= 30
        site.set(b="")
        await trio.sleep(37)
        assert site.upstreams.problems()[url("b")] == ""


@pytest.mark.parametrize("state", [A_LEARNER, NO_LEADER])
async def test_an_unhealthy_spare_member_is_probed_rather_than_dialled(state, autojump_clock):
    site = Site("ab")
    site.set(b=state)
    async with site.running():
        site.dials.clear()
        await trio.sleep(100)
        site.set(b="")
        await trio.sleep(2.1)
        assert (site.dials, site.upstreams.problems()[url("b")]) == ({}, "")


@pytest.mark.parametrize("state", [STRAY, KILLED])
async def test_a_failover_does_not_wait_for_the_end_of_a_pause(state, autojump_clock):
    site = Site("ab")
    site.set(b=state)
    async with site.running(100):
        site.set(a=KILLED, b="")
        assert await site.seconds_until_served() < 0.01


async def test_a_frozen_spare_member_is_reconnected_after_it_has_recovered(autojump_clock):
    async with Site("ab").running() as site:
        site.set(b=FROZEN)
        await trio.sleep(5.1)
        assert site.open_members() == "a"
        site.set(b="")
        await trio.sleep(7)
        assert site.open_members() == "ab"


async def test_a_dial_with_a_long_timeout_does_not_hide_an_endpoint_that_is_back(autojump_clock):
    """The packets of the first dial are lost."""
    async with Site("abc", dial_timeout_seconds=130).running() as site:
        site.set(a=KILLED, b=KILLED, c=KILLED)
        site.dial_seconds["b"] = 1000
        site.set(b="")
        await trio.sleep(20)
        site.dial_seconds["b"] = 0.001
        assert await site.seconds_until_served() < 3.6


class BusySite(Site):
    """A site whose member b completes one handshake every 0.7 s, even those that the proxy has abandoned."""

    busy_until = 0

    async def handshake(self, member):
        if member == "b" and not self.states["b"]:
            self.busy_until = max(self.busy_until, trio.current_time()) + 0.7
            await trio.sleep_until(self.busy_until)


@pytest.mark.parametrize("endpoints", ["ab", "abc"])
@pytest.mark.parametrize("delay_seconds", [0, 0.5, 1, 1.5])
async def test_the_search_does_not_swamp_a_busy_member(endpoints, delay_seconds, autojump_clock):
    """That member has only just started, so it has no standing connection."""
    site = BusySite(endpoints)
    site.set(b=KILLED, c=KILLED)
    async with site.running(20.01 + delay_seconds):
        site.dials.clear()
        site.set(a=FROZEN, b="")
        assert await site.seconds_until_served() < 5.1
        assert len(site.dials["b"]) <= (1 if len(endpoints) == 3 else 3)
        assert site.cut_offs == []


async def test_a_spare_load_balancer_is_dialled_past_a_backend_of_another_cluster(autojump_clock):
    site = Site(["a", "xb"])
    site.set(x=STRAY)
    async with site.running():
        assert site.open_members() == "ab"


async def test_the_dials_of_a_search_end_once_a_connection_is_healthy(autojump_clock):
    async with Site("a", dial_timeout_seconds=130).running() as site:
        site.dial_seconds["a"] = 2
        site.set(a=FROZEN)
        await trio.sleep(3.2)
        site.set(a="")
        await trio.sleep(10)
        assert (len(site.dials["a"]), len(site.connections)) == (4, 1)


async def test_a_request_that_a_probe_has_met_causes_no_later_dial(autojump_clock):
    async with Site("ab", failure_wait_seconds=60).running() as site:
        assert await site.upstreams.finds_leader()
        await trio.sleep(1)
        site.set(b=KILLED)
        await trio.sleep(10)
        assert len(site.dials["b"]) == 1
