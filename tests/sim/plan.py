"""The parameters that a seed selects: cluster size, network quality, faults and load.

Each run uses only some kinds of faults, and uses them often. A run with all kinds would make little progress, and would
rarely hit a bug that needs two particular faults in a row ("swarm testing", Groce et al., 2012).
"""

from __future__ import annotations

import random
from dataclasses import dataclass

#: The kinds of faults and their relative frequencies.
ACCIDENTS = {
    "crash": 6,
    "crash the leader": 4,
    "crash several": 2,
    "crash at work": 4,
    "crash in a start": 3,
    "restart": 2,
    "isolate the leader": 3,
    "isolate one": 2,
    "split": 2,
    "one-way": 2,
    "flapping link": 2,
    "leader refuses all": 2,
    "bad weather": 3,
    "slow disk": 3,
    "stalled disk": 2,
    "transfer": 2,
    "failed sync": 3,
    "full disk": 3,
    "stalled links": 3,
    "rolling restart": 1,
}
#: The kinds of faults that are disabled because members do not survive them yet.
FAULTY: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one run. Times are in simulated seconds."""

    seed: int
    members: int
    seconds: float
    accidents: dict[str, int]
    seconds_between_accidents: float
    #: The baseline behaviour of the network, per message.
    loss: float
    duplication: float
    disorder: float
    delay_seconds: float
    #: The maximum relative drift of a member's clock, and the maximum offset of its wall time.
    clock_drift: float
    date_offset_seconds: float
    #: The share of syncs that are not inline, and their mean duration.
    slow_syncs: float
    sync_seconds: float
    writers: int
    watchers: int
    lease_holders: int
    #: Whether the leader checkpoints the leases' remaining TTLs once per second.
    lease_checkpoints: bool
    compacts: bool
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


def make_plan(seed: int) -> Plan:
    """Return the plan for `seed`."""
    dice = random.Random(f"plan {seed}")
    names = sorted(ACCIDENTS.keys() - FAULTY)
    chosen = [name for name in names if dice.random() < 0.5] or [dice.choice(names)]
    members = dice.choice((1, 3, 3, 3, 3, 3, 3, 5))
    return Plan(
        seed=seed,
        members=members,
        seconds=dice.uniform(2.5, 5),
        accidents={name: ACCIDENTS[name] for name in chosen},
        seconds_between_accidents=dice.choice((0.3, 0.5, 1.0)),
        loss=dice.choice((0.0, 0.0, 0.01, 0.05)),
        duplication=dice.choice((0.0, 0.01, 0.1)),
        disorder=dice.choice((0.0, 0.02, 0.2)),
        delay_seconds=dice.choice((0.0005, 0.002, 0.02)),
        clock_drift=dice.choice((0.0, 0.02, 0.1)),
        date_offset_seconds=dice.choice((0.0, 1.0, 3600.0)),
        slow_syncs=dice.choice((0.0, 0.5, 1.0, 1.0)),
        sync_seconds=dice.choice((0.0005, 0.003, 0.02)),
        writers=dice.choice((1, 3, 6)),
        watchers=dice.choice((1, 2, 3)),
        lease_holders=dice.choice((0, 2, 4)),
        lease_checkpoints=dice.random() < 0.4,
        compacts=dice.random() < 0.5,
        changes_members=members == 1 or dice.random() < 0.5,
        fewest_voters=dice.choice((1, 3)),
        snapshot_count=dice.choice((15, 60, 400)),
        catch_up_entries=dice.choice((3, 20, 200)),
        segment_bytes=dice.choice((4_000, 20_000, 200_000)),
        segments_kept=dice.choice((1, 2, 5)),
        pre_vote=dice.random() < 0.8,
        election_ticks=dice.choice((5, 5, 10)),
        etcd_members=dice.choice((0, 0, 1, 2)),
    )
