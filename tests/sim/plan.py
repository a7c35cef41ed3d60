"""The parameters that a seed selects: cluster size, network quality, faults and load.

Each run uses only some kinds of faults, and uses them often. A run with all kinds would make little progress, and would
rarely hit a bug that needs two particular faults in a row ("swarm testing", Groce et al., 2012).
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from tests.sim.moments import MOMENTS

#: The kinds of faults and their relative frequencies. The order is part of what a seed selects.
FAULT_WEIGHTS = {
    "unreliable network": 3,
    "crash": 6,
    "crash during a file operation": 4,
    "crash during start-up": 3,
    "crash several": 2,
    "crash the leader": 4,
    "failed sync": 3,
    "flapping link": 2,
    "full disk": 3,
    "isolate one": 2,
    "isolate the leader": 3,
    "leader refuses connections": 2,
    "one-way partition": 2,
    "restart": 2,
    "rolling restart": 1,
    "slow disk": 3,
    "partition": 2,
    "stalled disk": 2,
    "stalled links": 3,
    "leadership transfer": 2,
}
#: The faults that can be aimed at the member that has reached a moment.
AIMED_FAULTS = (
    "crash",
    "crash during a file operation",
    "crash the leader",
    "isolate",
    "isolate the leader",
    "restart",
    "stall its disk",
    "stall its links",
    "stall the leader's disk",
    "fill its disk",
)
#: The share of runs with a member that stays alone. It serves several times as many requests per CPU second.
_SINGLE_MEMBER_SHARE = 0.25
#: The share of those that have a large store.
_LARGE_STORE_SHARE = 0.25


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one run. Times are in simulated seconds."""

    seed: int
    members: int
    seconds: float
    faults: dict[str, int]
    seconds_between_faults: float
    #: The baseline behaviour of the network, per message.
    loss: float
    duplication: float
    reordering: float
    delay_seconds: float
    #: The maximum relative drift of a member's clock, and the maximum offset of its wall time.
    clock_drift: float
    date_offset_seconds: float
    #: The share of syncs that are not inline, and their mean duration.
    slow_syncs: float
    sync_seconds: float
    #: The clients that send the requests of `workload.py`.
    writers: int
    watchers: int
    lease_holders: int
    #: Whether the leader checkpoints the leases' remaining TTLs once per second.
    lease_checkpoints: bool
    changes_members: bool
    #: No member is removed if fewer voters would remain.
    fewest_voters: int
    #: Log compaction settings, kept small so that it happens often.
    snapshot_count: int
    catch_up_entries: int
    segment_bytes: int
    segments_kept: int
    pre_vote: bool
    #: The election timeout in ticks of 0.1 s.
    election_ticks: int
    #: How many of the initial members behave as etcd does.
    etcd_members: int = 0
    #: The keys that one apply batch may touch. With a low value, ordinary entries are executed in steps.
    apply_budget_keys: int = 1000
    #: The clients that compete for locks and elections.
    contenders: int = 0
    #: Pairs of a moment and the fault that often follows it.
    aimed_faults: tuple[tuple[str, str], ...] = ()
    #: The probability that the next fault follows within milliseconds.
    burstiness: float = 0.0
    #: The share of the size thresholds that are shrunk.
    shrunk_share: float = 0.0
    #: How soon the workload's clients give up on most of their calls.
    shortest_timeout_seconds: float = 2.0
    #: The duration of one step of incremental work, during which other requests arrive.
    step_seconds: float = 0.0
    #: Whether the store is filled with many keys and the work of each event-loop iteration is bounded.
    has_large_store: bool = False


def make_plan(seed: int) -> Plan:
    """Return the plan for `seed`."""
    rng = random.Random(f"plan {seed}")
    names = list(FAULT_WEIGHTS)
    share = rng.choice((0.1, 0.25, 0.5))
    chosen = [name for name in names if rng.random() < share] or [rng.choice(names)]
    members = rng.choice((1, 3, 3, 3, 3, 3, 3, 5))
    plan = Plan(
        seed=seed,
        members=members,
        seconds=rng.uniform(2.5, 5),
        faults={name: FAULT_WEIGHTS[name] for name in chosen},
        seconds_between_faults=rng.choice((0.3, 0.5, 1.0, 3.0)),
        loss=rng.choice((0.0, 0.0, 0.01, 0.05)),
        duplication=rng.choice((0.0, 0.01, 0.1)),
        reordering=rng.choice((0.0, 0.02, 0.2)),
        delay_seconds=rng.choice((0.0005, 0.002, 0.02)),
        clock_drift=rng.choice((0.0, 0.02, 0.1)),
        date_offset_seconds=rng.choice((0.0, 1.0, 3600.0)),
        slow_syncs=rng.choice((0.0, 0.5, 1.0, 1.0)),
        sync_seconds=rng.choice((0.0005, 0.003, 0.02)),
        writers=rng.choice((1, 3, 6)),
        watchers=rng.choice((1, 2, 3)),
        lease_holders=rng.choice((0, 0, 2, 6)),
        lease_checkpoints=rng.random() < 0.4,
        changes_members=members == 1 or rng.random() < 0.5,
        fewest_voters=rng.choice((1, 3)),
        snapshot_count=rng.choice((15, 60, 400)),
        catch_up_entries=rng.choice((3, 20, 200)),
        segment_bytes=rng.choice((4_000, 20_000, 200_000)),
        segments_kept=rng.choice((1, 2, 5)),
        pre_vote=rng.random() < 0.8,
        election_ticks=rng.choice((5, 5, 10)),
        etcd_members=rng.choice((0, 0, 1, 2)),
        apply_budget_keys=rng.choice((1, 4, 1000, 1000)),
        contenders=rng.choice((0, 0, 2, 4)),
        aimed_faults=tuple((rng.choice(MOMENTS), rng.choice(AIMED_FAULTS)) for _ in range(rng.choice((0, 2, 4)))),
        burstiness=rng.choice((0.0, 0.3, 0.6)),
        shrunk_share=rng.choice((0.0, 0.2, 0.5, 1.0)),
        shortest_timeout_seconds=rng.choice((0.15, 0.15, 0.5, 2.0)),
        step_seconds=rng.choice((0.0, 0.001, 0.005)),
    )
    if rng.random() < _SINGLE_MEMBER_SHARE:
        plan = replace(plan, members=1, changes_members=False, delay_seconds=0.0005, etcd_members=0, writers=3)
        if rng.random() < _LARGE_STORE_SHARE:
            few_clients = {"writers": 1, "watchers": 1, "lease_holders": 0, "contenders": 0}
            sizes = {"apply_budget_keys": 32, "segment_bytes": 200_000, "snapshot_count": 400}
            plan = replace(plan, has_large_store=True, step_seconds=0.0, sync_seconds=0.0005, **few_clients, **sizes)
    return plan
