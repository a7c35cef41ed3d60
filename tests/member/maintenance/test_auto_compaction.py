"""Automatic compaction: its plans follow etcd's rules, and its task proposes what they make due."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.maintenance.auto_compaction import (
    AutoCompactor,
    CompactionPlan,
    PeriodicPlan,
    RevisionPlan,
    make_plan,
)
from dualmode.member.state import requests
from dualmode.rpc.calls import Reply

HOUR = 3600.0


def run_plan(plan: CompactionPlan, hours: float) -> list[tuple[float, int]]:
    """Run a plan from time 0 and return its compactions as (hour, revision).

    The store starts at revision 1 and gains one revision per minute.
    """
    step, compacted = 0, []
    while (step + 1) * plan.interval_seconds <= hours * HOUR:
        plan.sample(1 + int(step * plan.interval_seconds / 60))
        step += 1
        now = step * plan.interval_seconds
        target = plan.due(now, 1 + int(now / 60))
        if target is not None:
            compacted.append((round(now / HOUR, 2), target))
            plan.done(now, target)
    return compacted


@pytest.mark.parametrize(
    ("hours", "interval_seconds"), [(1, 360), (5, 360), (72, 360), (0.5, 180), (5 / 60, 30), (1 / 60, 6)]
)
def test_the_revision_is_sampled_ten_times_per_hour_or_per_shorter_retention(
    hours: float, interval_seconds: float
) -> None:
    assert PeriodicPlan(hours * HOUR, 0.0).interval_seconds == pytest.approx(interval_seconds)


def test_a_retention_of_an_hour_compacts_hourly() -> None:
    """`run_plan` returns each compaction as (hour, revision), for a store that gains one revision per minute."""
    assert run_plan(PeriodicPlan(HOUR, 0.0), 4.5) == [(1, 1), (2, 55), (3, 115), (4, 175)]


def test_a_long_retention_waits_one_full_period_then_compacts_hourly() -> None:
    """`run_plan` returns each compaction as (hour, revision), for a store that gains one revision per minute."""
    assert run_plan(PeriodicPlan(5 * HOUR, 0.0), 8.5) == [(5, 1), (6, 55), (7, 115), (8, 175)]


def test_a_short_retention_compacts_once_per_period() -> None:
    """`run_plan` returns each compaction as (hour, revision), for a store that gains one revision per minute."""
    assert run_plan(PeriodicPlan(HOUR / 2, 0.0), 2) == [(0.5, 1), (1, 28), (1.5, 58), (2, 88)]


def test_a_retention_is_rounded_up_to_whole_sampling_intervals() -> None:
    # 100 minutes contain 16 whole 6-minute intervals, so 17 samples are kept and the oldest is 102 minutes old.
    assert run_plan(PeriodicPlan(100 * 60, 0.0), 3) == [(1.7, 1), (2.7, 61)]


def test_an_idle_store_is_compacted_once() -> None:
    """The store stays at revision 7 for about 5 hours. `due(now, revision)` returns a revision to compact, or None."""
    plan = PeriodicPlan(HOUR, 0.0)
    targets = []
    for step in range(1, 50):
        plan.sample(7)
        target = plan.due(step * plan.interval_seconds, 7)
        if target is not None:
            targets.append(target)
            plan.done(step * plan.interval_seconds, target)
    assert targets == [7]


def test_a_compaction_that_was_not_marked_done_is_due_again_in_the_next_interval() -> None:
    """`sample` records the current revision once per interval. `due(now, revision)` returns the one to compact."""
    plan = PeriodicPlan(HOUR, 0.0)
    for _ in range(11):
        plan.sample(7)
    assert plan.due(HOUR, 8) == 7
    plan.sample(8)
    assert plan.due(HOUR + plan.interval_seconds, 8) == 7


def test_revision_mode_retains_a_number_of_revisions() -> None:
    """`due(now, revision)` returns the revision to compact, or None. `done(now, revision)` records a compaction."""
    plan = RevisionPlan(1000)
    assert plan.interval_seconds == 300
    assert plan.due(0, 1000) is None
    assert plan.due(0, 1001) == 1
    plan.done(0, 1)
    assert plan.due(0, 1001) is None
    assert plan.due(0, 1500) == 500


def test_the_mode_selects_periodic_or_revision_compaction_and_zero_retention_disables_it() -> None:
    """`make_plan` takes the mode, the retention in seconds, the retention in revisions, and the start time."""
    assert make_plan("periodic", 0, 0, 0.0) is None
    assert make_plan("revision", 0, 0, 0.0) is None
    by_age, by_count = make_plan("periodic", HOUR, 0, 0.0), make_plan("revision", 0, 10, 0.0)
    assert isinstance(by_age, PeriodicPlan)
    assert by_age.log_fields() == {"compact-period": "1h0m0s"}
    assert isinstance(by_count, RevisionPlan)
    assert by_count.log_fields() == {"revision-compaction-retention": 10}


class FakeStore:
    """A fake store that records compactions and responds with `error`."""

    def __init__(self) -> None:
        self.revision = 1500
        self.is_leader = True
        self.error: RpcError | None = None
        self.compacted: list[int] = []

    def propose(self, message: bytes, request: Any, reply: Reply) -> None:
        assert requests.kind_of(request) == requests.COMPACTION
        self.compacted.append(request.revision)
        if self.error is None:
            reply.reply(b"")
        else:
            reply.fail(self.error)


async def run_compactor(
    plan: CompactionPlan, store: FakeStore, seconds: float, halfway: Callable[[], None] = lambda: None
) -> list[int]:
    """Run the compactor for the given time, and return the revisions that it proposes."""
    compactor = AutoCompactor(plan, store.propose, revision=lambda: store.revision, is_leader=lambda: store.is_leader)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(compactor.run)
        await trio.sleep(seconds / 2)
        halfway()
        await trio.sleep(seconds / 2)
        nursery.cancel_scope.cancel()
    return store.compacted


async def test_a_due_compaction_is_proposed_once(autojump_clock: MockClock) -> None:
    """The store is at revision 1500 and retains 1000 revisions."""
    assert await run_compactor(RevisionPlan(1000), FakeStore(), 1000) == [500]


async def test_a_follower_proposes_nothing_until_it_leads(autojump_clock: MockClock) -> None:
    """The store is at revision 1500 and retains 1000. `become_leader` is called halfway through the 1400 s run."""
    store = FakeStore()
    store.is_leader = False

    def become_leader() -> None:
        assert store.compacted == []
        store.is_leader = True

    assert await run_compactor(RevisionPlan(1000), store, 1400, become_leader) == [500]


@pytest.mark.parametrize(
    ("error", "proposed"), [(errors.TIMEOUT, [500, 500, 500]), (errors.COMPACTED, [500]), (errors.NO_LEADER, [500] * 3)]
)
async def test_a_failed_compaction_is_retried_unless_the_revision_is_already_compacted(
    autojump_clock: MockClock, error: type[RpcError], proposed: list[int]
) -> None:
    """The store is at revision 1500 and retains 1000. The compactor runs for 1000 s and checks every 300 s."""
    store = FakeStore()
    store.error = error()
    assert await run_compactor(RevisionPlan(1000), store, 1000) == proposed
