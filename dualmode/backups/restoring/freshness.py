"""Decide whether a restore of the newest state would fall short, for `backup check`."""

from __future__ import annotations

import math

from dualmode.backups.errors import CheckFailedError, DamagedBackupError
from dualmode.backups.planning.histories import MAX_CLOCK_SKEW_SECONDS, History
from dualmode.backups.planning.history_reports import problems_of, stranded_notes
from dualmode.backups.planning.plan import Plan
from dualmode.backups.planning.plan_reports import late_write_warnings, warnings_for
from dualmode.backups.planning.points import format_age, format_time
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past


def check(past: Past, now: float, max_age_seconds: float, max_lag_seconds: float, read_all: bool) -> list[str]:
    """Return lines that describe the newest state at the Unix time `now`. A `max_lag_seconds` of 0 allows any lag.

    Raises CheckFailedError, and the errors of `Past.find`.
    """
    histories = past.histories
    if problems := problems_of(histories, now):
        raise CheckFailedError("; ".join(problems))
    # A job that has stopped is the likelier cause of any damage too, so the age is reported first.
    _describe_age(past.plan, past.plan.newest(), now, max_age_seconds, max_lag_seconds)
    try:
        state = past.find(None, read_all=read_all)
    except DamagedBackupError as error:
        raise CheckFailedError(f"the newest backup is damaged: {error}") from None
    if read_all:
        past.check_authentication(state)
    lines = _describe_age(past.plan, state, now, max_age_seconds, max_lag_seconds)
    warnings = [*warnings_for(past.plan, state, is_newest=False), *late_write_warnings(histories)]
    return [*lines, *(f"Warning: {warning}" for warning in warnings), *stranded_notes(histories)]


def _describe_age(
    plan: Plan, state: PastState, now: float, max_age_seconds: float, max_lag_seconds: float
) -> list[str]:
    history = plan.histories.by_name[state.entry.record.history]
    tip, has_changes = history.tip.backup, any(route.runs for route in plan.routes[history])
    if tip.taken_at - now > MAX_CLOCK_SKEW_SECONDS:
        raise CheckFailedError(
            f"{tip.name} is dated ahead of this machine's clock, so its age is unknown: take a backup"
        )
    times = _complete_times(plan, history, state.revision)
    latest_credible = now + (max_lag_seconds or MAX_CLOCK_SKEW_SECONDS)
    until = max((time for time in times if time <= latest_credible), default=min(times))
    if now - max(until, state.entry.backup.taken_at) > max_age_seconds:
        raise CheckFailedError(f"the newest backup is {format_age(now - tip.taken_at)} old: {tip.name}")
    age = f"{tip.name} is {format_age(now - tip.taken_at)} old"
    if not has_changes:
        if max_lag_seconds and not (plan.histories.chains and abs(now - until) <= max_lag_seconds):
            raise CheckFailedError("no changes follow the newest backup; is `backup take --continuous` running?")
        return [age]
    if until > latest_credible:
        raise CheckFailedError(
            f"the changes are dated {format_time(until)}, ahead of this machine's clock, so their lag is unknown: "
            "correct this clock or that of the backup job"
        )
    lag = (
        f"the changes reach revision {state.revision}, and are complete up to {format_time(until)}, "
        f"a lag of {format_age(now - until)}"
    )
    if now - until > (max_lag_seconds or math.inf):
        raise CheckFailedError(lag)
    return [age, lag]


def _complete_times(plan: Plan, history: History, revision: int) -> list[float]:
    """Return the Unix times up to which the state at `revision`, the newest one, is claimed to have every write."""
    routes = plan.routes[history]
    taken_at = min(route.since for route in routes if route.entry == routes[0].entry)
    timed = [route for route in routes if route.runs and route.until]
    # A chain that is still catching up has no time of its own. Otherwise one with fewer revisions ended earlier,
    # whatever its clock said.
    furthest = [route for route in timed if route.last == revision]
    return [taken_at, *(route.until for route in furthest or timed)]
