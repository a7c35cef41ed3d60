"""Reports of the members m0, m1 and so on, whose IDs are 1, 2 and so on."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dualmode.member.startup.reports import Report, State
from dualmode.peer.member import Member
from dualmode.raft.log_end import LogEnd


def members(count: int) -> tuple[Member, ...]:
    """Return this many voters."""
    return tuple(Member(number + 1, (f"http://m{number}:2380",), f"m{number}") for number in range(count))


def empty_report(number: int, **fields: Any) -> Report:
    """Return the report of member `number` while it has no data."""
    return replace(Report(f"m{number}", (f"http://m{number}:2380",), run=f"run{number}", size=3), **fields)


def running_report(number: int, voters: int = 3, **fields: Any) -> Report:
    """Return the report of member `number` while it runs in a cluster of `voters` members."""
    data = {"cluster_id": 9, "member_id": number + 1, "term": 2, "log_end": LogEnd(2, 50), "applied_index": 50}
    data["data_dirs"] = {one + 1: f"dir{one}" for one in range(voters)}
    return empty_report(
        number, **{"state": State.RUNNING, "size": voters, "members": members(voters), **data, **fields}
    )


def restarting_report(number: int, voters: int = 3, **fields: Any) -> Report:
    """Return the report of member `number` while it has data but has not started Raft."""
    return running_report(number, voters, state=State.STARTING, **fields)
