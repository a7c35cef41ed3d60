"""The `undo` command, which returns a key or range to its state at an earlier revision or in a backup."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.planning.points import AtBackup, AtRevision, Point
from dualmode.ctl.backup.source import (
    CANDIDATE,
    IDENTITY,
    SKIP_HASH_CHECK,
    TO,
    find_state,
    in_range,
    open_past,
    suggesting_identity,
)
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number, text
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, interval
from dualmode.ctl.errors import CommandError, Exit, bad_arguments
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.keyspace.history import RangeHistory, with_remedies
from dualmode.ctl.keyspace.undoing import State, check_later_changes, check_leases, plan
from dualmode.ctl.keyspace.writes import Write, WriteOutcome, execute
from dualmode.ctl.output.report import Record, check_form, counted, render_report
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.ctl.terminal.termination import clean_up_on_signal

#: The outcomes that leave a key as it is, and what the user can do about each.
_REMEDIES: Final = {
    WriteOutcome.CONFLICT: "a later --until-rev undoes those changes too",
    WriteOutcome.LEASE_EXPIRED: "--without-expired-leases restores such keys as permanent ones",
    WriteOutcome.TOO_LARGE: "raise the members' --max-request-bytes",
}


class _Target(NamedTuple):
    """The state to return to: `revision` in the cluster's own history, or a state in the file or location `backup`."""

    revision: int
    backup: str
    point: Point | None
    candidate: str
    identity: Path | None


@command
async def undo(
    session: Session,
    words: tuple[str, ...],
    prefix: bool,
    from_key: bool,
    rev: int,
    to: Point | None,
    backup: str,
    candidate: str,
    identity: Path | None,
    skip_hash_check: bool,
    until_rev: int,
    only_deleted: bool,
    without_expired_leases: bool,
    apply: bool,
) -> None:
    """Show or make the writes that return a range to an earlier state."""
    if len(words) not in (1, 2):
        raise bad_arguments("undo takes a key, and optionally a range end")
    target = _parse_target(rev, to, backup, candidate, identity)
    if skip_hash_check and not backup:
        raise bad_arguments("--skip-hash-check needs --backup")
    if until_rev and until_rev <= target.revision:
        raise bad_arguments("--until-rev must be later than --rev, which is the revision to return to")
    check_form(session.options.form)
    key, range_end = interval(words, prefix, from_key)
    cluster = session.cluster(BLOCKING_LINK)
    history, progress = RangeHistory(cluster, key, range_end), ProgressPrinter()
    # Everything is read before the first write, so that a compaction cannot leave the range half restored.
    with with_remedies("read the current keys", "read", "choose a later --until-rev, or leave it out"):
        until_rev = until_rev or await history.current_revision()
        if target.backup:
            earlier, same_target = _stored_state(target, key, range_end, skip_hash_check)
        else:
            earlier, same_target = await _state_at(history, target.revision, progress), ""
        writes = await plan(history, until_rev, earlier, only_deleted)
        await check_leases(cluster, writes, without_expired_leases)
        await check_later_changes(history, until_rev, writes)
    same_plan = f"--until-rev {until_rev} {same_target}".rstrip()
    if apply and writes:
        print_status(f"writing; if this is interrupted, run it again with {same_plan}")
        with with_remedies("write the keys", "readwrite", ""):
            await execute(cluster, writes, lambda count: progress(f"keys written, of {len(writes)}", count))
    if backup and not (to or writes):
        print_status(
            "The backup may already contain the unwanted change. `dualmode ctl changes --backup LOCATION` finds the "
            "point before it, for --to."
        )
    _report(session, writes, apply, same_plan, until_rev)


def _parse_target(revision: int, point: Point | None, backup: str, candidate: str, identity: Path | None) -> _Target:
    """Return the state that the flags name. Raises CommandError if they do not fit together."""
    if bool(revision) == bool(backup or point):
        raise bad_arguments(
            "specify the earlier state with either --rev or --backup, to which --to adds a point in the backups; "
            "`changes` lists the revisions"
        )
    if isinstance(point, AtRevision) and not backup:
        revision, point = point.revision, None
    if point and not backup:
        raise bad_arguments("--to with a time or the name of a backup needs --backup LOCATION")
    if candidate and not backup:
        raise bad_arguments("--candidate needs --backup")
    if identity and not backup:
        raise bad_arguments("--identity needs --backup")
    return _Target(revision, backup, point, candidate, identity)


async def _state_at(history: RangeHistory, revision: int, progress: ProgressPrinter) -> State:
    state: State = {}
    with with_remedies(f"read revision {revision}", "read", "use --backup with a backup from before the change"):
        async for page in history.pages(revision):
            state.update((kv.key, (kv.value, kv.lease)) for kv in page)
            progress("keys read", len(state))
    return state


def _stored_state(target: _Target, key: bytes, range_end: bytes, skip_hash_check: bool) -> tuple[State, str]:
    """Return the range in the backups, and the flags that name the same state later.

    By the next run, a relative time has moved, and the newest backup may contain the unwanted change.
    """
    is_wanted = in_range(key, range_end)
    # Scripts may test these exit codes, so they stay as they were released, although they differ. A wrong path exits
    # with 128 if --to is given, and otherwise with 1. A missing --identity exits with 1 if --to is given or the
    # location has stored changes, and otherwise with 128.
    if_missing = Exit.BAD_ARGUMENTS if target.point else Exit.ERROR
    with (
        clean_up_on_signal(),
        open_past(target.backup, target.identity, verifies=not skip_hash_check, if_missing=if_missing) as past,
    ):
        with suggesting_identity(Exit.ERROR if target.point or past.chains else Exit.BAD_ARGUMENTS):
            found = find_state(past, target.point, target.candidate)
        print_status(f"reading {found}")
        records = (mvccpb.KeyValue.FromString(value) for _, value in past.rows(found))
        state = {kv.key: (kv.value, kv.lease) for kv in records if is_wanted(kv.key)}
    name = found.entry.backup.name
    if past.file_name:
        return state, f"--to {found.revision}" if target.point else ""
    if isinstance(target.point, AtBackup) or found.revision == found.entry.record.revision:
        return state, f"--to {found.exact_point}"
    return state, f"--to {found.revision}" + f" --candidate {name}" * (len(past.histories.by_name) > 1)


def _report(session: Session, writes: Sequence[Write], is_applied: bool, same_plan: str, until_revision: int) -> None:
    """Print the writes and their outcomes. Raises CommandError if any was to be made and was skipped."""
    records: list[Record] = [{"action": it.action, "outcome": it.outcome.value, "key": it.key} for it in writes]
    summary = "\n".join(_summary(writes, is_applied, same_plan))
    simple = "\n".join([*(write.describe() for write in writes), summary])
    session.write(render_report(session.options.form, simple, {"keys": records}, until_revision=until_revision))
    if session.options.form == "table":
        print_status(summary)
    if is_applied and (skipped := _skipped(writes)):
        raise CommandError(f"not everything was undone. {' '.join(skipped)}")


def _summary(writes: Sequence[Write], is_applied: bool, same_plan: str) -> list[str]:
    if not writes:
        return ["There is nothing to undo."]
    counts = Counter(write.action for write in writes if write.outcome in (WriteOutcome.PLANNED, WriteOutcome.DONE))
    created, changed, deleted = counted(counts["create"], "key"), f"{counts['change']:,}", f"{counts['delete']:,}"
    if is_applied:
        return [f"Created {created}, changed {changed} and deleted {deleted}."]
    return [
        f"This would create {created}, change {changed} and delete {deleted}.",
        *_skipped(writes),
        f"Nothing was written. To write, add: --apply {same_plan}",
    ]


def _skipped(writes: Sequence[Write]) -> list[str]:
    counts = Counter(write.outcome for write in writes)
    return [
        f"{counted(counts[outcome], 'key')} skipped ({outcome}): {remedy}."
        for outcome, remedy in _REMEDIES.items()
        if counts[outcome]
    ]


UNDO: Final = Command(
    "undo",
    undo,
    "KEY [RANGE_END]",
    help="Return a key or range to its state at an earlier revision or in a backup. Without --apply, only show what "
    "would be created, changed and deleted.",
    flags=[
        *RANGE_FLAGS,
        number("rev", "Revision to return to: the one before the unwanted change.", 0, 0),
        text(
            "backup",
            "Return to the state in this backup file, or in the newest backup in this directory or URL.",
            role="input",
        ),
        TO,
        CANDIDATE,
        IDENTITY,
        SKIP_HASH_CHECK,
        number("until-rev", "Last revision to undo; keys changed later are left alone (default: the current).", 0, 0),
        boolean("only-deleted", "Only bring back deleted keys; change and delete nothing."),
        boolean("without-expired-leases", "Restore keys whose lease has expired as permanent keys."),
        boolean("apply", "Make the changes."),
    ],
)
