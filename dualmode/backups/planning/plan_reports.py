"""Describe what can be restored from a backup location, and what a restore loses. There is no I/O here.

The terms are those of the manual's page on the backup format. A *chain* is a backup and the changes that one job
recorded after it. A *history* is a series of backups that continue each other, until a recovery *supersedes* it. A
*state* is the cluster's data at one revision, which a restore builds from a backup and, if needed, from changes.
"""

from __future__ import annotations

from dualmode.backups.locations.interface import shell_word
from dualmode.backups.planning.histories import DOUBTS, Histories, History
from dualmode.backups.planning.history_reports import stranded_warnings
from dualmode.backups.planning.plan import MAX_DATE_SHIFT_SECONDS, Plan
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.revisions import time_of
from dualmode.backups.planning.routes import PastState


def describe_intervals(plan: Plan) -> list[str]:
    """Return the lines of `backup list` on restorable revisions, damaged chains and unusable files."""
    numbers = {history: number for number, history in enumerate(plan.routes, 1)}
    lines = []
    for history, first, last, since, until in plan.intervals():
        note = f" (history {numbers[history]})" if len(numbers) > 1 else ""
        times = f"{format_time(since)} to {format_time(until)}"
        lines.append(f"Restorable: every revision from {first} to {last}, {times}{note}")
    lines += [
        f"Damaged: the changes after {chain.stem} cannot be restored beyond revision {last_intact}"
        for chain, last_intact in plan.broken_chains().items()
    ]
    return lines + [f"Unusable: {problem}" for problem in plan.unusable.values()]


def warnings_for(plan: Plan, state: PastState, is_newest: bool) -> list[str]:
    """Return a warning for each way in which a restore of `state` has older users, roles or keys than expected.

    `is_newest` says that the operator chose no point with --to, and so expects everything that was backed up.
    """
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
        # A later backup that is compressed or still being copied is skipped once a chain has its writes.
        skipped = [one for one in plan.overtaken_renamed(history) if one.taken_at > history.tip.backup.taken_at]
        latest = skipped[-1] if skipped else history.tip.backup
        if backup != latest and not problems:
            warnings.append(f"users and roles are those of {backup.name}, not of the later {latest.name}")
        uncontinued = stranded_warnings(plan.histories)
        warnings += [f"if the cluster was wiped or set back, the newest state lacks data. {one}" for one in uncontinued]
        warnings += [
            f"a recovery left behind the changes up to {_describe_end(one)}" for one in plan.left_behind(state)
        ]
        warnings += late_write_warnings(plan.histories)
    return warnings


def late_write_warnings(histories: Histories) -> list[str]:
    """Return a warning for each cluster whose writes were still backed up after the last recovery had replaced it.

    Only the clocks of two machines show that, so it stops no restore. A later choice or recovery ends the warning.
    """
    listing, warnings = histories.listing, []
    number = max(map(histories.precedence, histories.current), default=0)
    replaced = {marker.stem for marker in listing.supersessions if marker.number == number}
    if all(marker.restored_at != number for marker in listing.ancestries):
        return []
    for history in (one for one in histories.by_name.values() if one.tip.record.stem in replaced):
        dated = [(backup.taken_at, record.revision) for backup, record in history.usable_entries]
        dated += [(segment.until, segment.last) for segment in history.later_segments]
        known = max((last for time, last in dated if time <= time_of(number) + MAX_DATE_SHIFT_SECONDS), default=1)
        if any(last > known for _, last in dated):
            warnings.append(
                f"a cluster was still backed up after its recovery at {format_time(time_of(number))}, and the newest "
                f"state lacks its writes up to {_describe_end(history)}. To give them up, run `dualmode backup accept "
                f"{shell_word(listing.location)} NAME` with the newest backup"
            )
    return warnings


def warnings_for_time(plan: Plan, state: PastState, time: float) -> list[str]:
    """Return a warning if a restore to the Unix time `time` may lose writes from before that time.

    `state` is the last one known to be no later. Only a chain records when each revision was written.
    """
    history = plan.histories.by_name[state.entry.record.history]
    if state.time == time or any(chain.since <= time <= chain.until for chain in plan.chains_of(history)):
        return []
    source = shell_word(plan.histories.listing.location)
    search = f"find the last good revision with `dualmode ctl changes --backup {source}`, and give it to --to"
    later_revisions = [record.revision for backup, record in history.usable_entries if backup.taken_at > time]
    if not later_revisions:
        return [
            f"{format_time(time)} is after the last backup of that cluster, so the writes in between are lost too. If "
            f"the cluster still runs, take a backup now, {search}"
        ]
    if later_revisions[0] > state.revision:
        return [
            f"the revisions {state.revision + 1} to {later_revisions[0]} have no recorded time, so all are lost, even "
            f"those from before {format_time(time)}. To keep those, {search}"
        ]
    return []


def describe_users(plan: Plan, state: PastState) -> list[str]:
    """Return the lines that say from which moment the users and roles of `state` are, if that is not its revision."""
    record, lines = state.entry.record, []
    if state.revision < record.revision:
        lines.append(f"Users and roles are those of the later revision {record.revision}.")
    history = plan.histories.by_name.get(record.history)
    # Users change without a revision, so a count of lost revisions does not cover them.
    backups = history.usable_entries if history else []
    up_to_state = [one for one in backups if one.record.revision <= state.revision]
    if state.entry in up_to_state[:-1]:
        lines.append(f"Users and roles are those of that backup, not of the later {up_to_state[-1].backup.name}.")
    elif state.runs:
        lines.append("Users and roles are those of that backup.")
    return lines


def describe_loss(plan: Plan, state: PastState) -> list[str]:
    """Return the lines that say which writes a restore of `state` loses.

    One location cannot know all of them, so the loss is stated in full, and its own backups serve only as examples.
    """
    record = state.entry.record
    lines = [f"Warning: {DOUBTS[record.health]}."] if record.health in DOUBTS else []
    from_cluster = [one for one in plan.routes if not one.tip.record.is_prepared]
    if record.is_prepared:
        lines.append("That backup was prepared earlier, so this repeats that choice. Its date is not that of its keys.")
        lines.append("A restore loses every write after the point that was chosen then, even if it was backed up.")
        if latest := _latest(from_cluster):
            lines.append(f"The cluster's own backups end at {_describe_end(latest)}.")
        return lines
    lines.append("A restore loses every write that is not in that state.")
    history = plan.histories.by_name.get(record.history)
    last = plan.last_revision(history) if history else state.revision
    if count := max(0, last - state.revision):
        lines.append(f"That includes the {count:,} backed-up revision{'s' * (count > 1)} up to {last}.")
    others = [one for one in from_cluster if one is not history]
    if latest := _latest([one for one in others if one in plan.histories.current or one.last_revision > last]):
        source = latest.tip.backup.name + " and its changes" * bool(latest.later_segments)
        lines.append(f"That includes the writes in other backups, up to revision {latest.last_revision} in {source}.")
    return lines


def _latest(histories: list[History]) -> History | None:
    return max(histories, key=lambda one: one.tip.backup.taken_at, default=None)


def describe_earlier_users(plan: Plan, state: PastState) -> list[str]:
    """Return the command that restores the same revision with the users and roles of an earlier backup, if any."""
    history = plan.histories.by_name.get(state.entry.record.history)
    if history is None or state.revision != state.entry.record.revision:
        return []
    location = shell_word(plan.histories.listing.location)
    return [
        "Users and roles are those of that backup, which was taken after that write. For those from before it, run "
        f"`dualmode restore {location} --to {route.state_at(state.revision).exact_point}`."
        for route in plan.routes[history]
        if route.first < state.revision <= route.last
    ][:1]


def _describe_end(history: History) -> str:
    """Return the last revision of `history`, with the command that chooses it."""
    revision, name = history.last_revision, history.tip.backup.name
    point = f"{revision} --candidate {name}" if history.later_segments else name
    location = shell_word(history.tip.backup.location)
    return f"revision {revision}; `dualmode restore {location} --to {point}` chooses it"
