"""The set of monitors and the search for a leader, on a simulated clock."""

import pytest
import trio

from dualmode.client.allowed_addresses import NO_LEADER
from dualmode.proxy.endpoints.monitors import LEADER_SEARCH_SECONDS
from dualmode.proxy.limits import DIALS
from tests.proxy.endpoints.model import FROZEN, KILLED, Site, url


def task_count():
    def count(task):
        return 1 + sum(count(child) for nursery in task.child_nurseries for child in nursery.child_tasks)

    return count(trio.lowlevel.current_root_task())


@pytest.mark.parametrize("state", ["", KILLED, FROZEN])
async def test_a_removed_endpoint_keeps_no_task_and_no_connection(state, autojump_clock):
    async with Site("ab", dial_timeout_seconds=130).running() as site:
        site.upstreams.set_targets([url("a")])
        await trio.sleep(1)
        tasks = task_count()
        site.set(b=state)
        site.upstreams.set_targets([url("a"), url("b")])
        await trio.sleep(2)
        assert (len(site.dials["b"]), task_count() > tasks) == (2, True)
        site.upstreams.set_targets([url("a")])
        await trio.sleep(100)
        assert (len(site.dials["b"]), task_count(), site.open_members()) == (2, tasks, "a")


async def test_a_dial_that_began_before_a_switch_gives_no_connection_and_fails_no_call(autojump_clock):
    async with Site("a").running() as site:
        site.dial_seconds["a"], results = 0.4, []
        site.upstreams.ready.close()
        await trio.sleep(0.2)
        site.upstreams.leave_cluster()
        site.upstreams.when_ready(lambda found: results.append(found))
        assert await site.seconds_until_served() > 0.4
        assert results == [site.upstreams.ready]


@pytest.mark.parametrize("endpoints", ["a", "abc"])
async def test_a_switch_during_the_first_dial_begins_a_new_round(endpoints, autojump_clock):
    """A worker is told to switch when another worker has found the cluster file outdated. It has no stream yet."""
    site = Site(endpoints)
    site.dial_seconds["a"] = 0.4
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.upstreams.run)
        await trio.sleep(0.2)
        site.upstreams.leave_cluster()
        assert await site.seconds_until_served() < 0.6
        nursery.cancel_scope.cancel()


async def test_the_loss_of_an_unhealthy_member_fails_no_call_before_a_new_dial(autojump_clock):
    async with Site("a").running() as site:
        site.set(a=NO_LEADER)
        await trio.sleep(3)
        site.set(a=KILLED)
        await trio.sleep(0.05)
        assert site.upstreams.no_endpoint().message == "no endpoint is available: http://a:1: refused"


@pytest.mark.parametrize(
    ("states", "is_found", "seconds"),
    [({"b": NO_LEADER}, False, 0), ({"b": FROZEN}, False, LEADER_SEARCH_SECONDS), ({"a": FROZEN}, True, 0)],
)
async def test_callers_share_one_search_that_a_frozen_endpoint_delays_only_briefly(
    states, is_found, seconds, autojump_clock
):
    outcomes = []

    async def call():
        outcomes.append((await site.upstreams.finds_leader(), trio.current_time() - began))

    async with Site("ab").running() as site:
        site.set(**{"a": NO_LEADER} | states)
        site.dials.clear()
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(call)
        assert outcomes == [(is_found, pytest.approx(seconds, abs=0.02))] * 100
        assert len(site.dials["a"]) <= 2 * DIALS, "one attempt for the search, and one for the round that it begins"


async def test_a_distant_member_counts_as_having_a_leader_while_its_probe_makes_progress(autojump_clock):
    site = Site("ab")
    site.round_trip_seconds, site.round_trips = 0.4, 3
    async with site.running(7.5):
        site.set(a=KILLED)
        assert await site.upstreams.finds_leader()
