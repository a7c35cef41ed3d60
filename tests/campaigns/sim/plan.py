"""The parameters that a seed selects: cluster size, network quality, faults and load.

Each run uses only some kinds of faults, and uses them often. A run with all kinds would make little progress, and would
rarely hit a bug that needs two particular faults in a row ("swarm testing", Groce et al., 2012). For the same reason,
most runs have a focus, and spend their time on one part of the product.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Any

from dualmode.storage.layout import LARGE_RECORD_BYTES
from tests.campaigns.sim.moments import MOMENTS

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
    "isolate a follower": 1,
    "isolate the leader": 3,
    "leader refuses connections": 2,
    "one-way partition": 2,
    "restart": 2,
    "rolling restart": 1,
    "slow disk": 3,
    "partition": 2,
    "stalled disk": 2,
    "stalled disk of the leader": 1,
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
#: The faults of `single_faults.py`.
SINGLE_FAULTS = (
    "lose a follower",
    "lose a read index",
    "stall the leader's disk",
    "stop the leader",
    "abandon a write",
    "elect on slow disks",
)
_LEADER_FAULTS = (
    *("crash the leader", "isolate the leader", "leader refuses connections", "stalled links", "leadership transfer"),
    *("one-way partition", "partition", "crash several", "unreliable network", "stalled disk of the leader"),
)
FOCI = (
    *("anything", "consensus", "ranges", "storage", "watches", "accounts"),
    *("consensus", "leases", "ranges", "locks", "membership"),
)
#: The share of runs with a member that stays alone. It serves several times as many requests per CPU second.
_SINGLE_MEMBER_SHARES = {
    "anything": 0.1,
    "ranges": 0.7,
    "storage": 0.2,
    "watches": 0.3,
    "accounts": 0.2,
    "locks": 0.1,
}
#: The share of those that have a large store, unless their focus is elsewhere.
_LARGE_STORE_SHARE = 0.25
#: The share of runs that end by filling their disks, and the reserve of those disks.
_FULL_DISKS_SHARE = 0.35
_RESERVE_BYTES = 3_000_000
#: A run with a focus leaves out the other clients, and the delays that keep its own from making progress.
_BARE = {
    "writers": 3,
    "watchers": 0,
    "lease_holders": 0,
    "contenders": 0,
    "changes_members": False,
    "etcd_members": 0,
    "election_ticks": 5,
    "loss": 0.0,
    "delay_seconds": 0.001,
    "sync_seconds": 0.001,
    "avoids_partitions": 0.8,
    "watcher_pause_seconds": 0.3,
}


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
    #: Whether clients watch only single keys. Any watched range hides mistakes in the handling of those.
    watches_single_keys: bool = False
    #: The clients that compete for locks and elections.
    contenders: int = 0
    #: Pairs of a moment and the fault that often follows it.
    aimed_faults: tuple[tuple[str, str], ...] = ()
    #: How many further faults follow an aimed one, each at a step of the recovery.
    chained_faults: int = 0
    #: The fault that strikes alone after the healthy phase, if any.
    single_fault: str = ""
    #: The probability that the next fault follows within milliseconds.
    burstiness: float = 0.0
    #: The share of the size thresholds that are shrunk.
    shrunk_share: float = 0.0
    #: How soon the workload's clients give up on most of their calls.
    shortest_timeout_seconds: float = 2.0
    #: The duration of one step of incremental work, during which other requests arrive.
    step_seconds: float = 0.0
    #: The mean duration of a prefetch, or 0 if no store is ever cold.
    prefetch_seconds: float = 0.0
    #: Whether the leader's log becomes full during a prefetch, after the healthy phase.
    fills_log: bool = True
    #: The size from which a record is stored by reference.
    large_record_bytes: int = LARGE_RECORD_BYTES
    #: Whether the store is filled with many keys and the work of each event-loop iteration is bounded.
    has_large_store: bool = False
    #: The part of the product that gets most of the run's requests and faults; see `FOCI`.
    focus: str = "anything"
    #: About how often a crash is rehearsed at each kind of moment; see `inspections.py`.
    rehearsals: float = 0.7
    #: The share of calls that go to a member which is connected to the leader.
    avoids_partitions: float = 0.0
    #: The mean time between a watching client's actions.
    watcher_pause_seconds: float = 0.3
    #: Whether logins yield JWTs instead of simple tokens.
    has_jwts: bool = False
    #: Whether the leader promotes and removes members, instead of the operator.
    has_autopilot: bool = False
    #: The reserve of each disk. If there is one, the run ends by filling disks of unequal sizes; see `full_disks.py`.
    reserve_bytes: int = 0

    @property
    def election_seconds(self) -> float:
        """The election timeout."""
        return self.election_ticks / 10


def make_plan(seed: int, focus: str | None = None) -> Plan:
    """Return the plan for `seed`. Consecutive seeds take the foci in turn, unless `focus` is given."""
    rng, focus = random.Random(f"plan {seed}"), focus or FOCI[seed % len(FOCI)]
    plan = _any_plan(seed, rng)
    if focus != "anything":
        plan = replace(plan, **_BARE | {"focus": focus, "members": max(3, plan.members)} | _emphasis(focus, plan, rng))
    if rng.random() < _SINGLE_MEMBER_SHARES.get(focus, 0):
        plan = replace(plan, members=1, changes_members=False, delay_seconds=0.0005, etcd_members=0, writers=3)
        if focus in ("anything", "ranges") and rng.random() < _LARGE_STORE_SHARE:
            few_clients = {"writers": 1, "watchers": 1, "lease_holders": 0, "contenders": 0}
            sizes = {"apply_budget_keys": 32, "segment_bytes": 200_000, "snapshot_count": 400}
            plan = replace(plan, has_large_store=True, step_seconds=0.0, sync_seconds=0.0005, **few_clients, **sizes)
    return plan


def _emphasis(focus: str, plan: Plan, rng: random.Random) -> dict[str, Any]:
    """Return the fields in which a plan with this focus differs from a bare one."""

    def some_faults(*names: str) -> dict[str, int]:
        return dict.fromkeys((*rng.sample(names, 2), rng.choice(list(plan.faults))), 1)

    # A member that is cut off for a moment needs a snapshot, and its clients stay connected.
    snapshots = {
        "faults": some_faults("isolate one", "isolate a follower", "isolate a follower"),
        "seconds_between_faults": 0.5,
        "snapshot_count": 15,
        "catch_up_entries": 3,
    }
    elections = {"faults": some_faults(*_LEADER_FAULTS), "seconds_between_faults": 0.5, "avoids_partitions": 0.0}
    match focus:
        case "consensus":
            network = {name: getattr(plan, name) for name in ("loss", "delay_seconds", "sync_seconds", "etcd_members")}
            changes = {"members": rng.choice((3, 3, 5)), "changes_members": rng.random() < 0.2, "writers": 4}
            return elections | network | changes | {"shortest_timeout_seconds": 0.15, "apply_budget_keys": 1000}
        case "ranges":
            sizes = {"shrunk_share": rng.choice((0.5, 1.0, 1.0)), "apply_budget_keys": rng.choice((2, 6, 20, 1000))}
            return sizes | {"seconds_between_faults": 2.0, "rehearsals": 0.3}
        case "storage":
            faults = some_faults("isolate a follower", "isolate the leader", "full disk", "failed sync", "crash")
            sizes = {"segment_bytes": rng.choice((2_000, 8_000)), "shrunk_share": rng.choice((0.5, 1.0))}
            return snapshots | sizes | {"faults": faults, "rehearsals": 3, "watchers": 1, "avoids_partitions": 0.5}
        case "watches":
            single = {"watches_single_keys": True, "apply_budget_keys": 1} if rng.random() < 0.5 else {}
            return snapshots | single | {"watchers": 3, "watcher_pause_seconds": 0.03, "seconds_between_faults": 1.0}
        case "accounts":
            return snapshots | {
                "watchers": 1,
                "watcher_pause_seconds": 0.1,
                "has_jwts": rng.random() < 0.3,
                "slow_syncs": 1.0,
            }
        case "leases":
            changes = {"lease_holders": 6, "writers": 1, "etcd_members": plan.etcd_members, "seconds": plan.seconds + 2}
            slow_leader = {"faults": some_faults("stalled disk of the leader", "slow disk"), "slow_syncs": 1.0}
            changes |= {"seconds_between_faults": 1.0, "delay_seconds": 0.005}
            return rng.choice((snapshots, elections, slow_leader)) | changes
        case "locks":
            return rng.choice((snapshots, snapshots, elections)) | {"contenders": rng.choice((3, 5)), "writers": 1}
        case _:
            changes = {
                "members": rng.choice((1, 2, 3, 3, 4, 5)),
                "changes_members": True,
                "writers": 1,
                "rehearsals": 1.5,
            }
            faults = some_faults("isolate a follower", "isolate one", "crash")
            return snapshots | changes | {"faults": faults, "has_autopilot": rng.random() < 0.35}


def _any_plan(seed: int, rng: random.Random) -> Plan:
    names = list(FAULT_WEIGHTS)
    share = rng.choice((0.1, 0.25, 0.5))
    chosen = [name for name in names if rng.random() < share] or [rng.choice(names)]
    members = rng.choice((1, 3, 3, 3, 3, 3, 5, 5))
    return Plan(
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
        chained_faults=rng.choice((0, 1, 3)),
        single_fault=random.Random(f"{seed} single fault").choice(SINGLE_FAULTS),
        prefetch_seconds=random.Random(f"{seed} prefetches").choice((0.0, 0.0, 0.001, 0.01)),
        large_record_bytes=random.Random(f"{seed} large records").choice((1, 30, LARGE_RECORD_BYTES)),
        reserve_bytes=_RESERVE_BYTES if random.Random(f"{seed} full disks").random() < _FULL_DISKS_SHARE else 0,
    )
