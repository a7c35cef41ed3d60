"""Failures that need no operator. Applications are judged while the failure lasts, as long as a quorum serves."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import Final

from tests.campaigns.comparison import events
from tests.campaigns.comparison.applications.scene import Scene
from tests.harness.cluster import ClusterMember

#: Longer than a member takes to give up on its peers, and than Patroni takes to try every endpoint.
OUTAGE_SECONDS: Final = 12


async def site_event(
    scene: Scene, event: Callable[..., Awaitable[None]], may_restart: bool = False, **arguments: object
) -> None:
    """Run an event of the seeded days, and judge the applications after it."""
    await scene.start_late()
    await event(scene.site, **arguments)
    await scene.judge(may_restart)


async def leader_fails(scene: Scene, fault: str) -> None:
    """Kill, freeze or partition the leader."""
    with events.failed(scene.site, await scene.site.member_in_use(), fault):
        await scene.start_late()
        await scene.judge()


async def quorum_returns(scene: Scene) -> None:
    """Kill two members, and start them again after an outage."""
    site = scene.site
    with events.failed(site, site.members[1], "kill"), events.failed(site, site.members[2], "kill"):
        await scene.start_late()
        await asyncio.sleep(OUTAGE_SECONDS)
    await scene.judge()


async def restart_while_cut_off(scene: Scene, majority_stalls: bool) -> None:
    """Partition the largest minority, and restart one of its members.

    With `majority_stalls`, the other members then freeze for a while. That makes clients try the minority, which they
    would otherwise do only by chance.
    """
    site = scene.site
    minority, majority = site.members[: len(site.members) // 2], site.members[len(site.members) // 2 :]
    with site.cluster.partitioned(*(member.name for member in minority)):
        site.kill(minority[0])
        site.launch(minority[0])
        await asyncio.sleep(OUTAGE_SECONDS)
        await site.wait_until_serving(*majority)
        await scene.start_late()
        if majority_stalls:
            await stall(scene, majority)
        await scene.judge()


async def stall(scene: Scene, members: Sequence[ClusterMember]) -> None:
    """Freeze members for long enough that their clients try the others."""
    with ExitStack() as stack:
        for member in members:
            stack.enter_context(scene.site.cluster.paused(member.name))
        await asyncio.sleep(OUTAGE_SECONDS)
