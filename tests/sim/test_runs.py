"""A sample of seeds, the determinism of a run, and the detection of deliberately injected bugs."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from dualmode.member.state import requests
from dualmode.raft import Message, MessageType
from dualmode.storage.backend import Backend
from dualmode.storage.wal import tail
from dualmode.storage.wal.segment_end import SegmentEnd
from tests.sim.__main__ import told
from tests.sim.node import Life
from tests.sim.run import run_plan, run_seed
from tests.sim.scenarios import in_every_life, steady, stormy
from tests.sim.world import World

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = pytest.mark.plain


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_a_sample_seed_passes(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.fault is None, told(outcome)


_DIGEST_OF = "import sys; from tests.sim.run import run_seed; print(run_seed(int(sys.argv[1])).digest)"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [5, 8])
def test_a_seed_gives_the_same_run_in_every_process(seed: int) -> None:
    here = run_seed(seed).digest
    environment = os.environ | {"PYTHONHASHSEED": "77"}
    there = subprocess.run(
        [sys.executable, "-c", _DIGEST_OF, str(seed)], capture_output=True, text=True, check=True, env=environment
    ).stdout.splitlines()[-1]
    assert there == here
    assert run_seed(seed + 1).digest != here


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_flapping_link_does_not_depose_the_leader(seed: int) -> None:
    terms: set[int] = set()

    def record_terms(world: World) -> None:
        def on_sent(message: Message) -> None:
            world.ledger.on_sent(message)
            if message.type is MessageType.HEARTBEAT and not world.is_over.is_set():
                terms.add(message.term)

        world.network.on_sent = on_sent

    outcome = run_plan(steady(seed, "flapping link"), prepare=record_terms)
    assert outcome.fault is None, told(outcome)
    assert outcome.counts["flap"]
    assert len(terms) == 1


# --- Injected bugs ----------------------------------------------------------------------------------------------------


def disks_lie(world: World) -> None:
    """Make syncs succeed without persisting anything."""
    for node in world.nodes.values():
        node.disk.files.lies = True


def votes_are_given_twice(life: Life) -> None:
    """Grant every vote request, even after voting for another candidate in the same term."""
    messages: Any = life.member.replica.peer_messages
    take_in, core = messages.take_in, life.member.replica.node.core

    def forgetful() -> None:
        if any(message.type is MessageType.VOTE and message.term == core.term for message in messages._arrived):
            core.vote = 0
        take_in()

    messages.take_in = forgetful


def reads_ask_nobody(life: Life) -> None:
    """Serve linearizable reads from local state, without a read index."""
    replica: Any = life.member.replica
    replica.pending.when_readable = lambda answer, reply: answer()


def one_member_applies_otherwise(life: Life) -> None:
    """Make one member apply requests differently, as an incompatible release would."""
    if life.node.name != "m1":
        return
    applier: Any = life.member.replica.applier
    put, puts = applier.effects[requests.PUT], 0

    def now_and_then_twice(request: Any) -> bytes:
        nonlocal puts
        puts += 1
        if puts % 3 == 0:
            put(request)
        answer: bytes = put(request)
        return answer

    applier.effects[requests.PUT] = now_and_then_twice


def leases_are_short(life: Life) -> None:
    """Run the lease clock at twice the correct rate."""
    member: Any = life.member
    now = member.lease_expiry._now
    member.lease_expiry._now = member.lease._now = member.replica.applier._now = lambda: now() * 2


def watches_miss_something(life: Life) -> None:
    """Occasionally omit a commit from the watch events."""
    passes: Any = life.member.replica._batches

    def publish(commits: list[Any]) -> None:
        life.node.observer.on_commits(life, commits)
        life.member.watch_hub.publish([one for one in commits if one.revision % 5])

    passes._publish = publish


def proposals_are_sent_twice(life: Life) -> None:
    """Silently propose requests twice, like a client that retries a request it believes was lost."""
    incoming: Any = life.member.replica.pending.incoming
    take = incoming.take_batch

    def twice() -> list[Any]:
        batch: list[Any] = take()
        return batch + batch[:1]

    incoming.take_batch = twice


#: Faults that avoid elections, because a new leader resets every lease's TTL.
QUIET: dict[str, Any] = {"accidents": {"slow disk": 1}, "delay_seconds": 0.002}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prepare", "fault", "changes"),
    [
        pytest.param(disks_lie, "", {}, id="disks lie"),
        pytest.param(in_every_life(votes_are_given_twice), "two leaders", {}, id="votes are given twice"),
        pytest.param(in_every_life(reads_ask_nobody), "was answered at", {}, id="reads ask nobody"),
        pytest.param(in_every_life(one_member_applies_otherwise), "others", {}, id="one applies otherwise"),
        pytest.param(in_every_life(leases_are_short), "lease", QUIET, id="leases are short"),
        pytest.param(in_every_life(watches_miss_something), "the watch of", {}, id="watches miss something"),
        pytest.param(in_every_life(proposals_are_sent_twice), "operation", {}, id="proposals are sent twice"),
    ],
)
def test_injected_bugs_are_detected(prepare: Callable[[World], None], fault: str, changes: dict[str, Any]) -> None:
    for seed in range(8):
        plan = replace(stormy(seed, delay_seconds=0.05, pre_vote=False), **changes)
        outcome = run_plan(plan, prepare=prepare)
        if outcome.fault is not None:
            assert fault in outcome.fault
            return
    pytest.fail("eight runs have not shown it")


def stores_do_not_wait_for_the_log(life: Life) -> None:
    """Flush the store after every apply batch, and never sync the log."""
    store: Any = life.opened.store
    wal: Any = life.opened.wal
    end_batch = store.end_batch

    def hasty(index: int, term: int) -> Any:
        commits = end_batch(index, term)
        store.backend.flush()
        return commits

    store.end_batch = hasty
    wal.sync = lambda: None


@pytest.mark.slow
def test_a_store_ahead_of_its_log_is_detected() -> None:
    plan = stormy(0, members=1, writers=1, slow_syncs=0.0, accidents={"crash at work": 1})
    outcome = run_plan(plan)
    assert outcome.fault is None, told(outcome)
    for seed in range(8):
        if run_plan(replace(plan, seed=seed), prepare=in_every_life(stores_do_not_wait_for_the_log)).fault:
            return
    pytest.fail("eight runs have not shown it")


@pytest.mark.slow
def test_runs_without_injected_bugs_pass() -> None:
    outcome = run_plan(stormy(0))
    assert outcome.fault is None, told(outcome)


@pytest.mark.slow
def test_a_start_that_relies_on_unsynced_data_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = stormy(0, members=1, writers=3, accidents={"failed sync": 1})
    outcome = run_plan(plan)
    assert outcome.fault is None, told(outcome)
    assert outcome.counts["failed sync"]
    monkeypatch.setattr(tail, "write_all", lambda *_: None)
    for seed in range(8):
        if run_plan(replace(plan, seed=seed)).fault:
            return
    pytest.fail("eight runs have not shown it")


def what_was_dropped_counts_as_written(end: SegmentEnd) -> None:
    """Sync without rewriting the data that an earlier sync dropped on a full disk."""
    end._disk.sync(end.descriptor)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "spoilt", "first_seed"),
    [
        pytest.param(SegmentEnd, "sync", what_was_dropped_counts_as_written, 4, id="the log trusts a second sync"),
        pytest.param(Backend, "postpone", lambda backend, rows: None, 1, id="the store forgets what it has refused"),
    ],
)
def test_data_loss_on_a_full_disk_is_detected(
    monkeypatch: pytest.MonkeyPatch, owner: type, name: str, spoilt: Callable[..., None], first_seed: int
) -> None:
    """Half of these disks report free space until a write fails. `first_seed` is chosen to expose the bug early."""
    accidents = {"full disk": 3, "crash": 1}
    plan = stormy(1, members=1, writers=3, slow_syncs=0.5, delay_seconds=0.0005, accidents=accidents)
    outcome = run_plan(plan)
    assert outcome.fault is None, told(outcome)
    assert outcome.counts["full disk"]
    monkeypatch.setattr(owner, name, spoilt)
    for seed in range(first_seed, first_seed + 8):
        if run_plan(replace(plan, seed=seed)).fault:
            return
    pytest.fail("eight runs have not shown it")
