"""The search for an endpoint that has a leader."""

import pytest
import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.proxy.endpoints.leader_search import SEARCH_SECONDS, LeaderSearch


@pytest.mark.parametrize(
    ("problems", "outcome"),
    [(["no leader"], (False, 0)), (["no leader", "frozen"], (False, SEARCH_SECONDS)), (["frozen", ""], (True, 0))],
)
async def test_callers_share_one_search_that_a_frozen_endpoint_delays_only_briefly(problems, outcome, autojump_clock):
    probed, outcomes = [], []

    async def probe(problem):
        probed.append(problem)
        await trio.sleep(60 if problem == "frozen" else 0)
        return EndpointInfo(1, problem)

    async def call():
        outcomes.append((await search.finds_leader(), trio.current_time()))

    search = LeaderSearch(lambda: problems, probe)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(call)
    assert (outcomes, len(probed)) == ([outcome] * 3, len(problems))
    problems = [""]
    await trio.sleep(1)
    assert await search.finds_leader()
