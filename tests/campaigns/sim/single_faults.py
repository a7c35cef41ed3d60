"""Faults that strike a healthy cluster alone, so that it is known exactly what each of them excuses."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from dualmode.api import etcdserverpb as pb
from tests.campaigns.sim.calls import MemberClient, checked_call
from tests.campaigns.sim.healthy import PROMPT_SECONDS, call_promptly
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

_PUT: Final = pb.PutRequest(key=b"single fault")
_POLL_SECONDS: Final = 0.1
#: Enough for dozens of split votes.
_ELECTION_TIMEOUTS: Final = 200
#: With slower networks or disks, a hand-over can take longer than the election timeout that a leader allows it.
_QUICK_SECONDS: Final = 0.005


async def inject_single_fault(world: World, voters: list[MemberProcess]) -> None:
    """Inject one fault into a cluster of three or more dualmode members, and check its effect. Raises Violation."""
    plan, rng, leader = world.plan, world.fork("single fault"), world.leader
    if not plan.single_fault or len(voters) < 3 or world.network.etcd_ids or plan.has_autopilot:
        return
    assert leader is not None
    inject, is_effect_certain = {
        "lose a follower": (_lose_follower, True),
        "lose a read index": (_lose_read_index, True),
        # A keep-alive needs the disk to clear a checkpoint.
        "stall the leader's disk": (_stall_leader_disk, not plan.lease_checkpoints),
        "stop the leader": (_stop_leader, max(plan.delay_seconds, plan.sync_seconds) <= _QUICK_SECONDS),
        "abandon a write": (_abandon_write, True),
        # Without pre-votes, Raft's candidates can split the vote for minutes, and more candidates make that likelier.
        "elect on slow disks": (_elect_on_slow_disks, plan.pre_vote and len(voters) == 3),
    }[plan.single_fault]
    if is_effect_certain:
        world.trace.note("single fault", plan.single_fault)
        await inject(world, leader, rng.sample([one for one in voters if one is not leader], len(voters) - 1))


async def fill_log_during_prefetch(world: World, voters: list[MemberProcess]) -> None:
    """Fill the leader's log while a committed write waits for its prefetch. That write needs no more of the log."""
    leader = world.leader
    if leader is None or leader not in voters or world.network.etcd_ids or world.plan.has_autopilot:
        return
    member, files = leader.member, leader.node.disk.files
    world.trace.note("single fault", "fill the log during a prefetch")
    leader.prefetches.hold(3 * _POLL_SECONDS)
    await checked_call(world.oracle, leader, "Put", pb.PutRequest(key=b"cold key"), timeout_seconds=_POLL_SECONDS)
    index = min(member.replica.node.committed, member.opened.raft_storage.last_index())
    files.refuses_syncs = True
    await checked_call(world.oracle, leader, "Put", _PUT, timeout_seconds=_POLL_SECONDS)
    await trio.sleep(4 * _POLL_SECONDS)
    if member.store.applied_index < index:
        raise Violation(f"{leader.node.name} does not apply the committed entry {index} while its log is full")
    files.refuses_syncs = False
    await _wait_for(world, "a log stays full although it has space", lambda: not member.log.writer.is_disk_full)


async def _lose_follower(world: World, leader: MemberProcess, followers: list[MemberProcess]) -> None:
    """Cut a follower's power, which the clients of the other members must not notice."""
    await followers[0].node.crash(is_power_cut=True)
    for process in (leader, followers[1]):
        await call_promptly(MemberClient(world.oracle, process), "Put", _PUT)
        await call_promptly(MemberClient(world.oracle, process), "Range", pb.RangeRequest(key=_PUT.key))


async def _lose_read_index(world: World, leader: MemberProcess, followers: list[MemberProcess]) -> None:
    """Drop a follower's messages for a moment. Its read must ask the leader again instead of timing out."""
    world.network.cut(followers[0].node.member_id, leader.node.member_id)
    world.network.later(_POLL_SECONDS, world.network.heal)
    await call_promptly(MemberClient(world.oracle, followers[0]), "Range", pb.RangeRequest(key=_PUT.key))


async def _stall_leader_disk(world: World, leader: MemberProcess, followers: list[MemberProcess]) -> None:
    """Stall the leader's disk under a write. A keep-alive needs no disk, so it must not wait.

    It must wait once a follower has granted the lease's ID again, or it would promise the former TTL.
    """
    client, disk = MemberClient(world.oracle, leader), leader.node.disk
    lease = await call_promptly(client, "LeaseGrant", pb.LeaseGrantRequest(TTL=1000))
    await trio.sleep(world.plan.election_seconds)  # The leader must then ask a quorum again.
    disk.stalled_until = trio.current_time() + 2 * PROMPT_SECONDS
    await checked_call(world.oracle, followers[0], "Put", _PUT, timeout_seconds=0.2)
    await call_promptly(client, "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=lease.ID))
    call = partial(checked_call, world.oracle, followers[0], timeout_seconds=0.2)
    await call("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID))
    if isinstance(await call("LeaseGrant", pb.LeaseGrantRequest(ID=lease.ID, TTL=999)), pb.LeaseGrantResponse):
        renewed = await call("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=lease.ID))
        if isinstance(renewed, pb.LeaseKeepAliveResponse) and renewed.TTL != 999:
            raise Violation(f"a lease that was granted again for 999 s was renewed for {renewed.TTL} s")
    disk.stalled_until = 0.0


async def _stop_leader(world: World, leader: MemberProcess, followers: list[MemberProcess]) -> None:
    """Shut the leader down gracefully. It must have a successor, which lets an inherited lease expire on time."""
    client, plan = MemberClient(world.oracle, followers[0]), world.plan
    lease = await call_promptly(client, "LeaseGrant", pb.LeaseGrantRequest(TTL=2))
    await leader.node.stop()
    if world.leader is None:
        raise Violation(f"{leader.node.name} has shut down without a successor")
    await call_promptly(client, "Put", _PUT)
    # A new leader restarts the TTL, and adds up to two election timeouts.
    await trio.sleep((lease.TTL + 2 * plan.election_seconds) / (1 - plan.clock_drift) + PROMPT_SECONDS)
    if lease.ID in world.oracle.state.leases:
        raise Violation(f"no fault explains that a lease of {lease.TTL} s still exists long after a leader change")


async def _abandon_write(world: World, _: MemberProcess, followers: list[MemberProcess]) -> None:
    """Give up on a write at an isolated member. It must not be proposed later, because its client has moved on."""
    process, request = followers[0], pb.PutRequest(key=b"abandoned write")
    replica = process.member.replica
    for node in world.nodes.values():
        world.network.cut(node.member_id, process.node.member_id)
    await _wait_for(world, f"the isolated {process.node.name} keeps its leader", lambda: not replica.has_leader)
    await checked_call(world.oracle, process, "Put", request, timeout_seconds=_POLL_SECONDS)
    await trio.sleep(2 * _POLL_SECONDS)  # A member notices a lost client at its next tick.
    world.network.heal()
    await _wait_for(world, f"{process.node.name} finds no leader after a partition", lambda: replica.has_leader)
    await checked_call(world.oracle, process, "Put", _PUT)
    if request in world.oracle.writers.values():
        raise Violation(f"{process.node.name} has proposed a write that its client had abandoned")


async def _elect_on_slow_disks(world: World, leader: MemberProcess, followers: list[MemberProcess]) -> None:
    """Lose the leader while every sync outlasts the election timeout. That only delays the election."""
    for node in world.nodes.values():
        node.disk.least_sync_seconds = 1.2 * world.plan.election_seconds
    await leader.node.crash(is_power_cut=True)
    await _wait_for(world, "slow disks prevent an election", lambda: world.leader is not None)
    for node in world.nodes.values():
        node.disk.least_sync_seconds = 0.0


async def _wait_for(world: World, failure: str, is_true: Callable[[], bool]) -> None:
    deadline = trio.current_time() + _ELECTION_TIMEOUTS * world.plan.election_seconds
    while not is_true():
        if trio.current_time() > deadline:
            raise Violation(failure)
        await trio.sleep(_POLL_SECONDS)
