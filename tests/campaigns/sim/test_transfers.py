"""A crash or a full disk before each file operation of a transfer of a store's files, on either side."""

from __future__ import annotations

import errno
from itertools import count

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.snapshots import store_files
from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.calls import checked_call
from tests.campaigns.sim.faults import FaultInjector
from tests.campaigns.sim.run import run_plan
from tests.campaigns.sim.scenarios import frequent_faults_plan

pytestmark = [pytest.mark.plain, pytest.mark.full]


async def until(is_true):
    with trio.fail_after(60):
        while not is_true():  # noqa: ASYNC110 - the clock is simulated
            await trio.sleep(0.02)


def is_settled(world):
    if len(world.processes) < 3 or world.leader is None:
        return False
    return {one.member.store.applied_index for one in world.processes} == {world.leader.member.replica.node.last_index}


async def transfer_with_fault(world, side, fault, step):
    """Let a follower need a snapshot, and return whether its transfer has reached the file operation `step`."""
    await until(lambda: is_settled(world))
    leader = world.leader
    follower = next(one for one in world.processes if one is not leader)
    leader.member.log.wanted_snapshots.abandon()  # It would keep the log for the receiver of the previous snapshot.
    for node in world.nodes.values():
        world.network.cut(node.member_id, follower.node.member_id)
    while leader.opened.raft_storage.first_index() <= follower.member.replica.node.last_index + 2:
        await checked_call(world.oracle, leader, "Put", pb.PutRequest(key=b"k", value=b"%d" % step))
    await until(lambda: not leader.member.log.wanted_snapshots._holds)  # One that began meanwhile would be a database.
    victim, former_store = leader if side == "sender" else follower, follower.member.store.backend
    files, steps, has_struck = victim.node.disk.files, count(), False

    def strike():
        nonlocal has_struck
        if (side == "sender" and not leader.member.log.wanted_snapshots._holds) or next(steps) != step:
            return
        has_struck = True
        if fault == "full disk":
            files.is_full = True
            return
        victim.crash(is_power_cut=fault == "power cut")
        raise OSError(errno.EIO, "the machine is off")

    files.before_change = strike
    world.network.heal()
    await until(lambda: has_struck or not former_store.directory.exists())
    files.before_change = None
    await trio.sleep(0.3)
    victim.node.disk.files.is_full = False
    if fault == "full disk":
        await trio.sleep(6)  # A store notices free space within 5 s.
    return has_struck


@pytest.mark.parametrize("fault", ["kill", "power cut", "full disk"])
@pytest.mark.parametrize("side", ["sender", "receiver"])
def test_a_fault_at_any_step_of_a_transfer_loses_nothing(monkeypatch, side, fault):
    worlds, steps, adopted, adopt = [], count(), [], store_files.adopt

    async def run_faults(injector, seconds):
        while await transfer_with_fault(worlds[0], side, fault, next(steps)):
            pass

    monkeypatch.setattr(FaultInjector, "run", run_faults)
    monkeypatch.setattr("tests.campaigns.sim.rows._OTHER_VERSIONS", ())
    monkeypatch.setattr(store_files, "adopt", lambda *arguments: adopted.append(None) or adopt(*arguments))
    quiet = {"loss": 0.0, "reordering": 0.0, "writers": 0, "watchers": 0, "lease_holders": 0, "rehearsals": 0}
    plan = frequent_faults_plan(1, snapshot_count=5, catch_up_entries=1, pre_vote=True, election_ticks=10, **quiet)
    outcome = run_plan(plan, prepare=worlds.append)
    assert outcome.violation is None, describe_failure(outcome)
    assert next(steps) > 10
    assert len(adopted) > 10
