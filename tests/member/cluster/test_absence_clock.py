"""A member's own pause does not count towards the absence of another."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from dualmode.config.settings import AutopilotSettings
from dualmode.member.cluster.absence_clock import LONGEST_GAP_SECONDS, AbsenceClock
from dualmode.member.cluster.autopilot import AutopilotTask
from dualmode.peer.member import Member
from tests.member.harness import QUICK_DISK, running_member


async def test_a_pause_is_left_out_even_if_the_clock_is_read_before_its_task_runs(autojump_clock, nursery) -> None:
    clock = AbsenceClock()
    nursery.start_soon(clock.run)
    await trio.sleep(30)
    assert (clock.now(), clock.trio_time_of(40)) == (30, 40)
    autojump_clock.jump(3600)
    assert clock.now() == 30 + LONGEST_GAP_SECONDS
    await trio.sleep_until(clock.trio_time_of(40))
    assert clock.now() == pytest.approx(40)


async def test_a_paused_leader_removes_a_member_only_after_observing_its_absence(tmp_path, mock_clock) -> None:
    async def members_after(*steps_seconds: float) -> int:
        for seconds in steps_seconds:
            mock_clock.jump(seconds)
            await trio.testing.wait_all_tasks_blocked()
        return len(leader.services.cluster.members)

    async with running_member(tmp_path, environment=QUICK_DISK) as leader, trio.open_nursery() as nursery:
        await leader.services.cluster.add_member(
            Member(77, ("http://127.0.0.1:1",), name="absent", client_urls=("http://127.0.0.1:2",), is_learner=True)
        )
        settings = AutopilotSettings(remove_after_seconds=10)
        nursery.start_soon(AutopilotTask(settings, leader.replica, leader.services.cluster).run)
        assert await members_after(1, 1, 1, 60, 1) == 2
        assert await members_after(*[1] * 10) == 1
        nursery.cancel_scope.cancel()
