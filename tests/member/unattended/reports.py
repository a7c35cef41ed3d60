"""Reports of the members m0, m1 and so on, whose IDs are 1, 2 and so on."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dualmode.member.unattended.reports import LogEnd, Report, State
from dualmode.peer.member import Member


def members(count: int) -> tuple[Member, ...]:
    return tuple(Member(number + 1, (f"http://m{number}:2380",), f"m{number}") for number in range(count))


def empty(number: int, **fields: Any) -> Report:
    return replace(Report(f"m{number}", (f"http://m{number}:2380",), run=f"run{number}", size=3), **fields)


def running(number: int, voters: int = 3, **fields: Any) -> Report:
    data = {"cluster_id": 9, "member_id": number + 1, "term": 2, "log_end": LogEnd(2, 50), "applied_index": 50}
    return empty(number, **{"state": State.RUNNING, "size": voters, "members": members(voters), **data, **fields})


def starting(number: int, voters: int = 3, **fields: Any) -> Report:
    return running(number, voters, state=State.STARTING, **fields)
