"""Describe a plan, and what a restore of one of its states loses, for an operator. There is no I/O here."""

from __future__ import annotations

from dualmode.backups.locations.interface import shell_word
from dualmode.backups.planning.histories import DOUBTS, Histories, History
from dualmode.backups.planning.history_reports import stranded_warnings
from dualmode.backups.planning.plan import Plan
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.routes import PastState


def describe_intervals(plan: Plan) -> list[str]:
    """Return a line for each interval, and for each chain whose revisions are not all in one."""
    numbers = {history: number for number, history in enumerate(plan.routes, 1)}
    lines = []
    for history, first, last, since, until in plan.intervals():
        note = f" (history {numbers[history]})" if len(numbers) > 1 else ""
        times = f"{format_time(since)} to {format_time(until)}"
        lines.append(f"Restorable: every revision from {first} to {last}, {times}{note}")
    lines += [
        f"Damaged: the changes after {chain.stem} cannot be restored beyond revision {reach}"
        for chain, reach in plan.broken_chains().items()
    ]
    return lines + [f"Unusable: {problem}" for problem in plan.unusable.values()]


def warnings_for(plan: Plan, state: PastState, is_newest: bool) -> list[str]:
    """Return the ways in which `state` may differ from what its operator expects."""
    backup, record = state.entry
    history = plan.histories.by_name.get(record.history)
    if history is None:
        return []
    problems = plan.damage_in(history, record.revision, state.revision)
    problems += [f"the backup {run.chain.stem} is missing" for run in state.runs if run.chain.base is None]
    warnings = [
        f"{one}. Other files have the same keys, but users and roles are those of {backup.name}" for one in problems
    ]
    if is_newest:
        renamed = [one for one in plan.overtaken_renamed(history) if one.taken_at > history.tip.backup.taken_at]
        latest = renamed[-1] if renamed else history.tip.backup
        if backup != latest and not problems:
            warnings.append(f"users and roles are those of {backup.name}, not of the later {latest.name}")
        stranded = stranded_warnings(plan.histories)
        warnings += [f"if the cluster was wiped or set back, the newest state lacks data. {one}" for one in stranded]
        warnings += [f"a recovery left behind the changes up to {_end_of(one)}" for one in plan.left_behind(state)]
    return warnings


def undated_writes(plan: Plan, state: PastState, time: float) -> list[str]:
    """Return a warning if `state`, the last one recorded by the Unix time `time`, may lack earlier writes."""
    history = plan.histories.by_name[state.entry.record.history]
    if state.time == time or any(chain.since <= time <= chain.until for chain in plan.chains_of(history)):
        return []
    source = shell_word(plan.histories.listing.location)
    search = f"find the last good revision with `dualmode ctl changes --backup {source}`, and give it to --to"
    later = [record.revision for backup, record in history.usable_entries if backup.taken_at > time]
    if not later:
        return [
            f"{format_time(time)} is after the last backup of that cluster, so the writes in between are lost too. If "
            f"the cluster still runs, take a backup now, {search}"
        ]
    if later[0] > state.revision:
        return [
            f"the revisions {state.revision + 1} to {later[0]} have no recorded time, so all are lost, even those from "
            f"before {format_time(time)}. To keep those, {search}"
        ]
    return []


def describe_loss(plan: Plan, state: PastState) -> list[str]:
    """Return the lines that say what a restore of `state` keeps and loses."""
    record, lines = state.entry.record, []
    if record.health in DOUBTS:
        lines.append(f"Warning: {DOUBTS[record.health]}.")
    if state.revision < record.revision:
        lines.append(f"Users and roles are those of the later revision {record.revision}.")
    own = plan.histories.by_name.get(record.history)
    # Users change without a revision, so the count of lost revisions below does not cover them.
    reached = [entry for entry in own.usable_entries if entry.record.revision <= state.revision] if own else []
    if state.entry in reached[:-1]:
        lines.append(f"Users and roles are those of that backup, not of the later {reached[-1].backup.name}.")
    elif state.runs:
        lines.append("Users and roles are those of that backup.")
    last = plan.last_revision(own) if own else 0
    if record.is_prepared:
        lines.append("That backup was prepared earlier, so this repeats that choice. Its date is not that of its keys.")
        lines.append("A restore loses every write after the point that was chosen then, even if it was backed up.")
        taken = [history for history in plan.routes if not history.tip.record.is_prepared]
        if latest := max(taken, key=lambda history: history.tip.backup.taken_at, default=None):
            lines.append(f"The cluster's own backups end at {_end_of(latest)}.")
    elif last > state.revision:
        lost = "1 revision" if last == state.revision + 1 else f"{last - state.revision:,} revisions"
        lines.append(f"A restore loses the {lost} up to {last}, and every write that was not backed up.")
    elif own is None or own in plan.histories.current:
        lines.append("A restore loses every write that was not backed up.")
    else:
        lines.append("A restore loses the writes of all later histories, and every write that was not backed up.")
    return lines


def describe_earlier_users(plan: Plan, state: PastState) -> list[str]:
    """Return a line if `state` is the last one in a backup, and the changes of an earlier backup reach it too."""
    history = plan.histories.by_name.get(state.entry.record.history)
    if history is None or state.revision != state.entry.record.revision:
        return []
    location = shell_word(plan.histories.listing.location)
    return [
        "Users and roles are those of that backup, which was taken after that write. For those from before it, run "
        f"`dualmode backup prepare {location} --to {route.state_at(state.revision).exact_point}`."
        for route in plan.routes[history]
        if route.first < state.revision <= route.last
    ][:1]


def describe_replaced(histories: Histories, state: PastState) -> list[str]:
    """Return a line for each current history in a location that a restore of `state` leaves."""
    return [
        f"It also replaces the history that ends with {history.tip.backup}, at revision {history.last_revision}."
        for history in histories.current
        if state.entry not in history.entries
    ]


def _end_of(history: History) -> str:
    revision, name = history.last_revision, history.tip.backup.name
    point = f"{revision} --candidate {name}" if history.later_segments else name
    location = shell_word(history.tip.backup.location)
    return f"revision {revision}; `dualmode backup prepare {location} --to {point}` chooses it"
