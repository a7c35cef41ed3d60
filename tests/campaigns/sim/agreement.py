"""The checks after all faults are repaired: the members must converge on the state that was committed."""

from __future__ import annotations

import random
from typing import Any

import trio

from tests.campaigns.sim.membership_changes import Operator
from tests.campaigns.sim.node import MemberProcess, Node
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.stored_state import check_compacted, check_history, check_member
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

#: The time that the cluster has to recover.
_RECOVERY_SECONDS = 60.0
#: RocksDB notices free space only after this time.
_STORE_RETRY_SECONDS = 5.0


async def wait_for_convergence(world: World, operator: Operator) -> list[MemberProcess]:
    """Wait until all members are up and have applied the same entries, and return the voters.

    Raises Violation if that does not happen, or if their states differ from each other or from the model.
    """
    with trio.move_on_after(_RECOVERY_SECONDS):
        while True:
            operator.start_added()
            for node in world.nodes.values():
                world.start(node)
            leader = world.leader
            if leader is not None and (members := _members(world, leader)) and _have_converged(members, leader):
                compare(members, world.oracle, world.rng)
                return [one for one in members if not one.member.replica.is_learner]
            await trio.sleep(0.1)
    raise Violation(f"the cluster does not recover: {[_describe(process) for process in world.processes]}")


async def force_if_needed(world: World) -> None:
    """Force the only remaining voter if it waits for a leader that crashed before it had announced its own removal.

    As in etcd, that voter can never learn that the removal was committed. `docs/clusters.md` states this limit.
    """
    gone = [node.member_id for node in world.nodes.values() if node.has_crashed_while_leaving and _has_left(node)]
    for process in world.processes if world.leader is None else ():
        node, voters = process.node, set(process.member.replica.conf_state.voters)
        if any(voters == {node.member_id, leader_id} for leader_id in gone):
            world.trace.note("forced", node.name)
            node.has_force_flag = True
            await node.crash(is_power_cut=False)
            world.start(node)
            return


def _has_left(node: Node) -> bool:
    """Return whether a member has exited for good, or has restarted with its own removal already in its store."""
    return node.is_removed or (node.process is not None and node.process.receiver.is_removed(node.member_id))


async def outlast_faults(world: World) -> None:
    """Wait for the messages and syncs that repaired faults have delayed, and for the timeouts that these can cause."""
    await trio.sleep_until(max(world.network.busy_until, *(node.disk.busy_until for node in world.nodes.values())))
    await trio.sleep(2 * world.plan.election_seconds + _STORE_RETRY_SECONDS * world.oracle.has_had_full_disk)


def _members(world: World, leader: MemberProcess) -> list[MemberProcess]:
    """Return the members that the leader lists, or none while any of them is down."""
    by_id = {process.node.member_id: process for process in world.processes}
    member_ids = [one.id for one in leader.member.services.cluster.members]
    return [by_id[one] for one in member_ids] if all(one in by_id for one in member_ids) else []


def _have_converged(members: list[MemberProcess], leader: MemberProcess) -> bool:
    committed, term = leader.member.replica.node.committed, leader.member.replica.node.term
    return (
        leader.member.store.applied_term == term
        and {process.member.replica.node.leader for process in members} == {leader.node.member_id}
        and {process.member.store.applied_index for process in members} == {committed}
        and all(process.member.store.state.compaction_finished >= process.member.store.compacted for process in members)
    )


def _describe(process: MemberProcess) -> str:
    node = process.member.replica.node
    names = [one.peer_urls[0] for one in process.member.services.cluster.members]
    return (
        f"{process.node.name} term {node.term} {node.state.printed} applied {process.member.store.applied_index} of "
        f"{node.committed} members {names}"
    )


def compare(members: list[MemberProcess], oracle: Oracle, rng: random.Random) -> None:
    """Raise Violation unless all members have the same state and it matches the model."""
    first = replicated_state(members[0])
    for process in members:
        for name, value in replicated_state(process).items():
            if value != first[name]:
                raise Violation(f"{process.node.name} has {name} {value}, {members[0].node.name} {first[name]}")
        if process.member.store.revision != oracle.revision:
            raise Violation(
                f"{process.node.name} is at revision {process.member.store.revision}, not {oracle.revision}"
            )
        check_member(process.node.name, process.member, oracle)
        check_history(process.node.name, process.member.store, oracle, rng)
        check_compacted(process.node.name, process.member.store, oracle)


def replicated_state(process: MemberProcess) -> dict[str, Any]:
    """Return the state that must be equal on all members, besides that of the model."""
    member = process.member
    membership = member.state.membership
    return {
        "hash": member.store.hash_by_revision(0),
        "members": membership.members(),
        "version": membership.cluster_version,
    }
