"""A sample of seeds, the determinism of a run, and the detection of deliberately injected bugs."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.raft import Message, MessageType
from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.calls import call_member
from tests.campaigns.sim.faults import FaultInjector
from tests.campaigns.sim.membership_changes import Operator
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.run import Outcome, run_plan, run_seed
from tests.campaigns.sim.scenarios import SEEDS, frequent_faults_plan, in_every_member, is_detected, single_fault_plan
from tests.campaigns.sim.world import World
from tests.tiers import full_except

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = pytest.mark.plain

#: These take more than half of the time of all 27.
_LONG_SEEDS = {4, 9, 10, 11, 19, 21, 23, 25, 26}


@pytest.mark.slow
@pytest.mark.parametrize("seed", full_except(range(27), *set(range(27)) - _LONG_SEEDS))
def test_a_seeded_simulation_violates_no_invariant(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.violation is None, describe_failure(outcome)


@pytest.mark.slow
@pytest.mark.parametrize("has_stored_removal", [False, True])
def test_a_run_that_needs_forcing_gets_its_final_checks(
    has_stored_removal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader of two voters crashes during its own removal, before the other knows that this is committed.

    After its restart, it applies the removal again and exits, or finds it in its store and keeps running.
    """
    worlds: list[World] = []

    async def remove_leader(injector: FaultInjector, seconds: float) -> None:
        [world] = worlds
        await trio.sleep(seconds)
        leader, send = world.leader, world.network.send
        own_id = leader.node.member_id

        def send_until_committed(process: MemberProcess, message: Message) -> None:
            raft = leader.member.replica.node
            log = raft.core.log.scan(max(last_index + 1, raft.core.log.first_index()), raft.committed + 1)
            if message.sender != own_id or not (leader.receiver.removed.is_set() or any(one.type for one in log)):
                send(process, message)

        last_index, world.network.send = leader.member.replica.node.last_index, send_until_committed
        with suppress(ConnectionError, RpcError):
            await call_member(leader, "MemberRemove", pb.MemberRemoveRequest(ID=own_id), timeout_seconds=1.0)
        assert leader.receiver.removed.is_set()
        if has_stored_removal:
            leader.member.store.backend.flush()
        await leader.node.crash(is_power_cut=False)
        await trio.sleep(seconds)
        assert leader.node.is_up or not has_stored_removal

    monkeypatch.setattr(FaultInjector, "run", remove_leader)
    plan = replace(single_fault_plan(0, "crash"), members=2, fewest_voters=1, changes_members=False, etcd_members=0)
    outcome = run_plan(replace(plan, has_autopilot=False, single_fault=""), prepare=worlds.append)
    assert outcome.violation is None, describe_failure(outcome)
    assert not outcome.is_seeds_own
    assert (outcome.counts["forced"], outcome.counts["healthy phase"]) == (1, 1)


@pytest.mark.parametrize("is_seeds_own", [False, True])
def test_a_failure_names_the_command_that_replays_it(is_seeds_own: bool, request: pytest.FixtureRequest) -> None:
    replay = describe_failure(Outcome(7, "", 0.0, {}, "a violation", (), is_seeds_own)).splitlines()[-1]
    assert replay.endswith("--mode fast --seed 7" if is_seeds_own else f"pytest '{request.node.nodeid}'")


@pytest.mark.slow
def test_a_learner_that_missed_its_removal_need_not_come_to_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its proposals are lost, so it is still trying to publish its name when it is removed."""
    worlds: list[World] = []

    async def add_and_remove(injector: FaultInjector, seconds: float) -> None:
        [world] = worlds
        await trio.sleep(2.0)
        leader, send = world.leader, world.network.send
        request = pb.MemberAddRequest(peerURLs=["http://learner:2380"], isLearner=True)
        learner_id = (await call_member(leader, "MemberAdd", request, timeout_seconds=1.0)).member.ID
        is_isolated = False

        def send_some(process: MemberProcess, message: Message) -> None:
            is_lost = is_isolated or message.type is MessageType.PROPOSAL
            if not (is_lost and learner_id in (message.sender, message.to)):
                send(process, message)

        world.network.send = send_some
        Operator(world).start_added()
        await trio.sleep(2.0)
        is_isolated = True
        await call_member(leader, "MemberRemove", pb.MemberRemoveRequest(ID=learner_id), timeout_seconds=1.0)

    monkeypatch.setattr(FaultInjector, "run", add_and_remove)
    plan = replace(single_fault_plan(0, "crash"), members=1, fewest_voters=1, changes_members=False, etcd_members=0)
    outcome = run_plan(replace(plan, has_autopilot=False, single_fault=""), prepare=worlds.append)
    assert outcome.violation is None, describe_failure(outcome)


#: Prints the digest of a seed on a machine that appears to be 100 times slower.
_DIGEST_OF = """
import sys, time
time.perf_counter = lambda real=time.perf_counter: real() * 100
from tests.campaigns.sim.run import run_seed
print(run_seed(int(sys.argv[1])).digest)
"""


@pytest.mark.full
@pytest.mark.parametrize("seed", [5, 8])
def test_a_seed_gives_the_same_run_in_every_process(seed: int) -> None:
    """The digest is a hash of all events of a simulation. It depends on the seed, not on PYTHONHASHSEED or speed."""
    other_digest = run_seed(seed + 1).digest  # A run must leave nothing behind that changes the next.
    digest = run_seed(seed).digest
    environment = os.environ | {"PYTHONHASHSEED": "77"}
    subprocess_digest = subprocess.run(
        [sys.executable, "-c", _DIGEST_OF, str(seed)], capture_output=True, text=True, check=True, env=environment
    ).stdout.splitlines()[-1]
    assert subprocess_digest == digest
    assert other_digest != digest


@pytest.mark.slow
@pytest.mark.parametrize("seed", full_except(range(3), 0))
def test_a_flapping_link_does_not_depose_the_leader(seed: int) -> None:
    """In a simulated cluster with a link that keeps failing and recovering, all heartbeats carry the same Raft term."""
    terms: set[int] = set()

    def record_terms(world: World) -> None:
        def on_sent(message: Message) -> None:
            world.ledger.on_sent(message)
            if message.type is MessageType.HEARTBEAT and not world.is_over.is_set():
                terms.add(message.term)

        world.network.on_sent = on_sent

    outcome = run_plan(replace(single_fault_plan(seed, "flapping link"), writers=1), prepare=record_terms)
    assert outcome.violation is None, describe_failure(outcome)
    assert outcome.counts["flap"]
    assert len(terms) == 1


# --- Injected bugs ----------------------------------------------------------------------------------------------------


def syncs_persist_nothing(world: World) -> None:
    """Make syncs succeed without persisting anything."""
    for node in world.nodes.values():
        node.disk.files.ignores_syncs = True


def votes_are_granted_twice(process: MemberProcess) -> None:
    """Grant every vote request, even after voting for another candidate in the same term."""
    messages: Any = process.member.replica.peer_messages
    take_in, core = messages.take_in, process.member.replica.node.core

    def take_in_and_forget_vote() -> None:
        if any(message.type is MessageType.VOTE and message.term == core.term for message in messages._arrived):
            core.vote = 0
        take_in()

    messages.take_in = take_in_and_forget_vote


def reads_skip_the_read_index(process: MemberProcess) -> None:
    """Serve linearizable reads from local state, without a read index."""
    replica: Any = process.member.replica
    replica.pending.when_readable = lambda respond, reply: respond()


def one_member_applies_differently(process: MemberProcess) -> None:
    """Make one member apply requests differently, as an incompatible release would."""
    if process.node.name != "m1":
        return
    applier: Any = process.member.applier
    put, puts = applier.effects[requests.PUT], 0

    def put_every_third_twice(request: Any) -> bytes:
        nonlocal puts
        puts += 1
        if puts % 3 == 0:
            put(request)
        response: bytes = put(request)
        return response

    applier.effects[requests.PUT] = put_every_third_twice


def leases_expire_early(process: MemberProcess) -> None:
    """Run the lease clock at twice the correct rate."""
    member: Any = process.member
    now = member.lease_expiry._now
    for owner in (member.lease_expiry, member.services.lease, member.applier._leases):
        assert owner._now is now
        owner._now = lambda: now() * 2


def watches_omit_events(process: MemberProcess) -> None:
    """Occasionally omit a commit from the watch events."""
    batches: Any = process.member.replica._batches

    def publish(commits: list[Any]) -> None:
        process.node.observer.on_commits(process, commits)
        process.member.watch_hub.publish([one for one in commits if one.revision % 5])

    batches._publish = publish


def proposals_are_sent_twice(process: MemberProcess) -> None:
    """Silently propose requests twice, like a client that retries a request it believes was lost."""
    incoming: Any = process.member.replica.pending.incoming
    take = incoming.take_batch

    def twice() -> list[Any]:
        batch: list[Any] = take()
        return batch + batch[:1]

    incoming.take_batch = twice


#: Faults that avoid elections, because a new leader resets every lease's TTL.
NO_ELECTIONS: dict[str, Any] = {"faults": {"slow disk": 1}, "delay_seconds": 0.002}


@pytest.mark.full
@pytest.mark.parametrize(
    ("prepare", "violation", "changes"),
    [
        pytest.param(syncs_persist_nothing, "", {}, id="syncs persist nothing"),
        pytest.param(in_every_member(votes_are_granted_twice), "votes twice", {}, id="votes are granted twice"),
        pytest.param(
            in_every_member(reads_skip_the_read_index), "without a confirmation", {}, id="reads skip the read index"
        ),
        pytest.param(
            in_every_member(one_member_applies_differently), "the model has", {}, id="one member applies differently"
        ),
        pytest.param(in_every_member(leases_expire_early), "expired", NO_ELECTIONS, id="leases expire early"),
        pytest.param(in_every_member(watches_omit_events), "the watch of", {}, id="watches omit events"),
        pytest.param(in_every_member(proposals_are_sent_twice), "twice", {}, id="proposals are sent twice"),
    ],
)
def test_injected_bugs_are_detected(prepare: Callable[[World], None], violation: str, changes: dict[str, Any]) -> None:
    """`prepare` injects a bug into a simulated cluster, and `changes` adjusts the faults so that the bug shows.

    Some seed must report a violation that contains the given text.
    """
    plans = (replace(frequent_faults_plan(seed, delay_seconds=0.05, pre_vote=False), **changes) for seed in SEEDS)
    assert is_detected(plans, violation, prepare)


def stores_do_not_wait_for_the_log(process: MemberProcess) -> None:
    """Flush the store after every apply batch, and never sync the log."""
    store: Any = process.opened.store
    wal: Any = process.opened.wal
    end_batch = store.end_batch

    def end_batch_and_flush(index: int, term: int) -> Any:
        commits = end_batch(index, term)
        store.backend.flush()
        return commits

    store.end_batch = end_batch_and_flush
    wal.sync = lambda: None


@pytest.mark.full
def test_a_store_that_persists_entries_before_the_wal_is_detected() -> None:
    """The simulation passes as is, but must report a violation if the key-value store can get ahead of the Raft log."""
    plan = frequent_faults_plan(0, members=1, writers=1, slow_syncs=0.0, faults={"crash during a file operation": 1})
    outcome = run_plan(plan)
    assert outcome.violation is None, describe_failure(outcome)
    plans = (replace(plan, seed=seed) for seed in SEEDS)
    assert is_detected(plans, prepare=in_every_member(stores_do_not_wait_for_the_log))


@pytest.mark.full
def test_runs_without_injected_bugs_pass() -> None:
    """This is the control for the bug-injection tests: the simulation with frequent faults reports no violation."""
    outcome = run_plan(frequent_faults_plan(0))
    assert outcome.violation is None, describe_failure(outcome)
