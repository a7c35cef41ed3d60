"""No connection or user can take all places, and freed places go to waiting clients in fair order."""

from __future__ import annotations

from collections import Counter

import pytest
import trio
import trio.testing

from dualmode.rpc.step_scheduler import Places
from dualmode.runtime.fair_queue import Party


@pytest.mark.parametrize(("connections", "share"), [(1, 8), (16, 12)])
async def test_a_stalled_user_cannot_take_all_slots_of_the_fair_semaphore(connections: int, share: int) -> None:
    """Of 16 slots, one connection may hold 8 and one user 12."""
    places, entered, release = Places(16), Counter[str](), trio.Event()

    async def stall(party: Party) -> None:
        async with places.hold(party):
            entered[party.user] += 1
            await release.wait()

    async with trio.open_nursery() as nursery:
        for number in range(32):
            nursery.start_soon(stall, Party("greedy", str(number % connections)))
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(stall, Party("modest", "1"))
        await trio.testing.wait_all_tasks_blocked()
        assert entered == {"greedy": share, "modest": 1}
        release.set()
    assert entered == {"greedy": 32, "modest": 1}
