"""Seeded single and double faults, directly and behind load balancers. A healthy member is always reachable."""

import random

import pytest
import trio
from trio.testing import MockClock

from dualmode.client.allowed_addresses import NO_LEADER
from tests.proxy.endpoints.model import FROZEN, KILLED, Site

FAULTS_PER_SEED = 6
#: A lease of 10 s is renewed every 3.3 s.
LONGEST_FAILOVER_SECONDS = 6.6
ENDPOINTS = ["abc", "abc", "abcde", ["abc"], ["abc", "bca"]]
#: 130 s is the effect of `--proxy-dial-timeout=0`.
DIAL_TIMEOUTS_SECONDS = [1, 1, 2.5, 30, 130]
FAULTS = [FROZEN, KILLED, NO_LEADER]


async def fail_members(site, members, rng):
    """Fail the current member, and perhaps a second one before the failover has ended. Return the seconds it took."""
    first, fault = site.upstreams.ready.member, rng.choice(FAULTS)
    second = {rng.choice([one for one in members if one != first]): rng.choice(FAULTS)}
    if fault == FROZEN and rng.random() < 0.3:
        second = {first: KILLED}
    delay_seconds = rng.choice([0, rng.uniform(0, 6), 60, 60])
    began = trio.current_time()
    site.set(**{first: fault})
    with trio.move_on_after(delay_seconds) as delay:
        await site.seconds_until_served()
    if delay.cancelled_caught:
        site.set(**second)
        await site.seconds_until_served()
    return trio.current_time() - began


async def violations(seed):
    rng, found = random.Random(seed), []
    endpoints = rng.choice(ENDPOINTS)
    members = sorted(set("".join(endpoints)))
    site = Site(endpoints, rng.choice(DIAL_TIMEOUTS_SECONDS))
    site.dial_seconds.update({member: rng.choice([0.002, 0.02, 0.3, 0.7]) for member in members})
    async with site.running(3):
        for _ in range(FAULTS_PER_SEED):
            await trio.sleep(rng.uniform(0.5, 8))
            if (seconds := await fail_members(site, members, rng)) > LONGEST_FAILOVER_SECONDS:
                found.append(f"a failover took {seconds:.1f} s")
            await trio.sleep(1)
            site.set(**dict.fromkeys(members, ""))
            await site.seconds_until_served()
    if site.cut_offs:
        found.append("the proxy was cut off")
    if site.wrong_aborts:
        found.append("calls were aborted at a member that responded")
    if site.most_dials_in_flight > (3 if len(endpoints) < 3 else 2):
        found.append(f"{site.most_dials_in_flight} dials to one endpoint were in flight")
    return [f"seed {seed}: {text}" for text in found]


@pytest.mark.parametrize(
    "seeds",
    [range(10), *(pytest.param(range(first, first + 250), marks=pytest.mark.full) for first in range(0, 1000, 250))],
    ids=str,
)
def test_every_failover_is_prompt_and_harms_no_stream(seeds, monkeypatch):
    found = []
    for seed in seeds:
        monkeypatch.setattr(random, "random", random.Random(seed).random)
        monkeypatch.setattr(trio._core._run, "_r", random.Random(seed))
        monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        found += trio.run(violations, seed, clock=MockClock(autojump_threshold=0))
    assert found == []
