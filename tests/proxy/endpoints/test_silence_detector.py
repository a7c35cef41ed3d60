"""Calls on a retired connection continue while their endpoint responds or drains, and fail if it freezes."""

import math

import pytest
import trio

from dualmode.client.allowed_addresses import NO_LEADER
from dualmode.proxy.endpoints.silence_detector import DRAIN_SECONDS
from dualmode.proxy.limits import PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from tests.proxy.endpoints.model import FROZEN, KILLED, Site, url


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(
    ("state", "seconds"), [("", math.inf), (NO_LEADER, math.inf), (FROZEN, SILENCE_SECONDS), (KILLED, DRAIN_SECONDS)]
)
async def test_an_unresponsive_endpoint_counts_as_silent_after_a_timeout_that_is_longer_while_it_drains(
    state, seconds, is_removed, autojump_clock
):
    """One that refuses connections may be finishing its calls before it exits. The three waiters share their dials."""
    lost_after = [math.inf] * 3

    async def wait(number):
        await site.upstreams.silence_detector.until_silent(url("b"))
        lost_after[number] = trio.current_time() - began

    async with Site("ab").running() as site:
        began = trio.current_time()
        site.set(b=state)
        site.upstreams.set_targets([url("a")] if is_removed else [url("a"), url("b")])
        with trio.move_on_after(DRAIN_SECONDS + 20):
            async with trio.open_nursery() as nursery:
                for number in range(3):
                    nursery.start_soon(wait, number)
        assert all(seconds - 0.01 <= one <= seconds + PROXY_HEALTH_SECONDS for one in lost_after), lost_after
        assert len(site.dials["b"]) <= (5 if seconds == math.inf else 10 + seconds / PROXY_HEALTH_SECONDS)
        await trio.sleep(10)
        assert not (is_removed and "b" in site.open_members())


async def test_a_retired_connection_is_aborted_when_its_endpoint_is_silent(autojump_clock):
    """A retired connection takes no new calls but still has some."""
    async with Site("ab").running() as site:
        retired = site.upstreams.ready
        retired.ended = trio.Event()
        retired.close()
        await trio.sleep(50)
        assert not retired.is_aborted
        site.set(a=FROZEN)
        await trio.sleep(SILENCE_SECONDS - 2 * PROXY_HEALTH_SECONDS)
        assert not retired.is_aborted
        await trio.sleep(3 * PROXY_HEALTH_SECONDS)
        assert retired.is_aborted
