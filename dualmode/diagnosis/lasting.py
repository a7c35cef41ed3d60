"""The findings for conditions that leave a member serving, and that show only over time. There is no I/O here.

Each threshold is above what a rolling restart or the forming of a cluster causes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dualmode.diagnosis.findings import Finding, finding, sentences
from dualmode.diagnosis.observation import Observation
from dualmode.runtime.conditions import Condition
from dualmode.runtime.problems import PROBLEMS, Problem

#: Elections and lost connections are counted over this period.
WINDOW_SECONDS: Final = 600.0
#: Killing each member in turn causes fewer elections than there are voters, as any one member counts them.
_ELECTIONS: Final = 4
_DISCONNECTS: Final = 5
#: The bound of the histogram of WAL syncs from which one can cause an election, with the default timeout.
STALLED_SYNC_SECONDS: Final = 2.048
#: How long a learner may stay one after it has caught up, in addition to --autopilot-promote-after.
LEARNER_SECONDS: Final = 20.0
#: For how long writes, or requests that need memory, must have kept failing.
_FAILING_SECONDS: Final = 90.0
#: The part of its time that a member may spend in event-loop iterations of over 100 ms.
_BLOCKED_SHARE: Final = 0.3
#: Growth of that much per minute is reported if it would reach the quota within that many minutes.
HEAVY_WRITES_BYTES: Final = 50_000_000
_GROWTH_MINUTES: Final = 30
#: These two match conf/alerts.yml.
_PREFIX_SHARE: Final = 0.9
_REPAIRS: Final = 2


def lasting_findings(seen: Observation) -> Iterator[Finding]:
    """Yield the findings of this module, and those for the conditions that the members have reported."""
    yield from _reported(seen.name, seen.conditions)
    for peer in seen.peers:
        yield from _reported(peer.name, peer.conditions)
    yield from _learners(seen)
    yield from _clocks(seen)
    yield from _peers(seen)
    yield from _load(seen)
    yield from _storage(seen)


def _reported(name: str, conditions: Sequence[Condition]) -> Iterator[Finding]:
    """Yield one finding for the conditions of each problem, and a separate one for those that are harmless."""
    groups: dict[tuple[Problem, bool], list[Condition]] = {}
    for one in conditions:
        if problem := PROBLEMS.get(one.problem):
            groups.setdefault((problem, one.is_harmless), []).append(one)
    for (problem, is_harmless), same in groups.items():
        evidence = sentences(*dict.fromkeys(one.evidence for one in same))
        remedy = sentences(*dict.fromkeys(one.remedy for one in same))
        yield finding(problem, name, f"At {name}: {evidence}", remedy).as_note_if(is_harmless)


def _learners(seen: Observation) -> Iterator[Finding]:
    voters = seen.voters
    harms = []
    if voters % 2 == 0:
        harms.append(f"With {voters} voters, the cluster tolerates one failure less than it would with this one")
    if 1 + len(seen.peers) - voters >= seen.max_learners:
        harms.append("No other learner can be added")
    for name, member_id in seen.ready_learners if harms else ():
        if any(peer.error for peer in seen.peers if peer.name == name):
            continue
        remedy = f"Run `dualmode ctl member promote {member_id}`, or remove the member if it is not needed."
        if voters % 2:
            remedy += " To keep it as a learner, raise --max-learners on every member."
        evidence = sentences(f"{name} does not vote", *harms)
        yield finding(Problem.LEARNER_NOT_PROMOTED, name, evidence, remedy).as_note_if(voters % 2 == 1)


def _clocks(seen: Observation) -> Iterator[Finding]:
    """Name the member whose clock differs from most. If two clocks agree, this is not the observing member."""
    connected = [peer for peer in seen.peers if not peer.error]
    skewed = [(peer.name, peer.clock_ahead_seconds, seen.name) for peer in connected if peer.clock_ahead_seconds]
    if len(skewed) > max(1, len(connected) // 2):
        skewed = [(seen.name, -skewed[0][1], skewed[0][0])]
    for name, seconds, other in skewed:
        side = "ahead of" if seconds > 0 else "behind"
        remedy = "Synchronise the machines' clocks with NTP. Certificates and JWT tokens are validated against them."
        yield finding(
            Problem.CLOCK_SKEW, name, f"The clock of {name} is {abs(seconds):,.1f} s {side} that of {other}.", remedy
        )


def _peers(seen: Observation) -> Iterator[Finding]:
    minutes = f"in the last {WINDOW_SECONDS / 60:g} minutes"
    if seen.elections >= max(_ELECTIONS, seen.voters):
        evidence = f"{seen.name} has seen {seen.elections} elections {minutes}, not counting handovers."
        remedy = (
            "Resolve any finding about a disk, the network or the load. Otherwise look for pauses of the leaders' "
            "machines and for CPU limits, and then raise --election-timeout on every member."
        )
        yield finding(Problem.FREQUENT_ELECTIONS, "", evidence, remedy)
        if seen.stalled_syncs:
            evidence = (
                f"{seen.stalled_syncs} WAL syncs of {seen.name} took over {STALLED_SYNC_SECONDS:.0f} s {minutes}."
            )
            remedy = "A leader whose disk stalls is replaced. Stop the disk's other users, or move to a faster disk."
            yield finding(Problem.SLOW_DISK, seen.name, evidence, remedy)
    for peer in seen.peers:
        if peer.disconnects >= _DISCONNECTS:
            evidence = f"{seen.name} has lost its connection to {peer.name} {peer.disconnects} times {minutes}."
            remedy = (
                f"Check whether {peer.name} is being restarted, as by a memory limit or a liveness probe. If not, "
                "look for packet loss, or a firewall or proxy that closes connections between the peer ports."
            )
            yield finding(Problem.MEMBER_UNSTABLE, peer.name, evidence, remedy)
        if not peer.error and peer.round_trip_seconds > seen.heartbeat_seconds:
            evidence = (
                f"A round trip from {seen.name} to {peer.name} takes at least {peer.round_trip_seconds * 1000:.0f} ms, "
                f"and --heartbeat-interval is {seen.heartbeat_seconds * 1000:g} ms."
            )
            remedy = (
                "Look for congestion, and for a lack of CPU time. If the distance explains it, set "
                "--heartbeat-interval to 1.5 times the round trip, and --election-timeout to ten heartbeats, on every "
                "member."
            )
            # etcd's tuning guide allows a heartbeat interval of half a round trip.
            is_tuned = peer.round_trip_seconds <= 2 * seen.heartbeat_seconds
            yield finding(Problem.SLOW_NETWORK, "", evidence, remedy).as_note_if(is_tuned)
        if peer.needs_release:
            evidence = f"{peer.name} runs an etcd whose clients can bypass permissions or quotas."
            yield finding(
                Problem.ETCD_OUTDATED, peer.name, evidence, f"Upgrade it to etcd {peer.needs_release} or later."
            )


def _load(seen: Observation) -> Iterator[Finding]:
    name = seen.name
    if seen.blocked_share >= _BLOCKED_SHARE:
        evidence = (
            f"The event loop of {name} was blocked {seen.blocked_share:.0%} of the time, which delays all clients."
        )
        remedy = (
            "Its log names the requests under `the event loop was blocked`. If it names none, raise the member's CPU "
            "limit, or stop the machine's other work."
        )
        yield finding(Problem.OVERLOADED, name, evidence, remedy).as_note_if(seen.has_heavy_writes)
    if seen.failing_writes_seconds >= _FAILING_SECONDS and not seen.lacks_leader:
        evidence = f"Writes have been timing out or been dropped at {name} for {seen.failing_writes_seconds:.0f} s."
        remedy = "Resolve the other findings first. Otherwise check the disks' latency, and the clients' timeouts."
        yield finding(Problem.WRITES_FAIL, name, evidence, remedy)
    if seen.memory_refusals_seconds >= _FAILING_SECONDS:
        evidence = (
            f"The memory for requests and responses at {name} has been full for {seen.memory_refusals_seconds:.0f} s."
        )
        remedy = "Raise its memory limit, or make the clients read large ranges in pages and fewer at a time."
        yield finding(Problem.MEMORY_SHORT, name, evidence, remedy)


def _storage(seen: Observation) -> Iterator[Finding]:
    growth_bytes, free_bytes = seen.minute_growth_bytes, seen.quota_bytes - seen.size_bytes
    if growth_bytes >= HEAVY_WRITES_BYTES and 0 < free_bytes < _GROWTH_MINUTES * growth_bytes:
        evidence = (
            f"Clients wrote {growth_bytes / 1e6:,.0f} MB in the last minute, which also loads the disks. Unless it is "
            f"compacted, the store reaches its quota in {free_bytes / growth_bytes:.1f} minutes at that rate."
        )
        remedy = "`dualmode ctl du` shows the largest and the most often rewritten keys. Slow down their writer."
        yield finding(Problem.STORE_GROWING_FAST, "", evidence, remedy)
    if (share := max(seen.prefix_shares, default=0.0)) > _PREFIX_SHARE:
        # Every user may see the diagnosis, so it does not name the prefix.
        remedy = "Find it with `dualmode ctl endpoint usage`. Delete keys under it, or raise its limit on every member."
        yield finding(Problem.PREFIX_NEARLY_FULL, "", f"The fullest prefix is at {share:.0%} of its quota.", remedy)
    if seen.unattended and seen.unattended.repairs >= _REPAIRS:
        evidence = f"{seen.name} has replaced damaged data {seen.unattended.repairs} times within 24 hours."
        yield finding(
            Problem.REPEATED_REPAIRS, seen.name, evidence, "Check its disk and its memory, and replace the faulty one."
        )
