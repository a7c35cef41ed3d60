"""The `changes` command, which lists recent changes grouped by revision."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from itertools import groupby, takewhile
from pathlib import Path
from typing import Final, NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.planning.histories import History
from dualmode.backups.planning.plan import Plan
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.selection import searched_histories
from dualmode.backups.restoring.change_search import ChangeSearch, FoundChange, Gap
from dualmode.ctl.backup.source import CANDIDATE, IDENTITY, SKIP_HASH_CHECK, in_range, open_past, print_warnings
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number, text
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, interval
from dualmode.ctl.errors import Exit, bad_arguments
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.keyspace.history import RangeHistory, with_remedies
from dualmode.ctl.output.report import Record, check_form, counted, key_text, render_report
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.ctl.terminal.termination import clean_up_on_signal

#: The number of revisions searched by default. etcd needs quadratic time to send a long history.
_RECENT_REVISIONS: Final = 10_000
#: The most gaps in the backups that a summary names.
_NAMED_GAPS: Final = 3


class Revision(NamedTuple):
    """The changes that one revision made in a range."""

    revision: int
    created: int
    changed: int
    deleted: int
    #: The longest prefix that the keys have in common.
    prefix: bytes

    @classmethod
    def of(cls, revision: int, group: Iterable[mvccpb.Event]) -> Revision:
        """Summarise the events of one revision."""
        events = list(group)
        deleted = sum(bool(event.type) for event in events)
        created = sum(event.kv.version == 1 for event in events)
        keys = [event.kv.key for event in events]
        pairs = zip(min(keys, default=b""), max(keys, default=b""), strict=False)
        prefix = bytes(byte for byte, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
        return cls(revision, created, len(events) - created - deleted, deleted, prefix)

    @property
    def keys(self) -> int:
        return self.created + self.changed + self.deleted

    def describe(self, subject: str = "") -> str:
        """Return a line such as "revision 812 deleted 4,310 keys with prefix /app/", or one about another `subject`."""
        subject = subject or f"revision {self.revision}"
        counts = (("created", self.created), ("changed", self.changed), ("deleted", self.deleted))
        if self.keys == 1:
            return f"{subject} {next(verb for verb, count in counts if count)} {key_text(self.prefix)}"
        actions = ", ".join(f"{verb} {counted(count, 'key')}" for verb, count in counts if count)
        return f"{subject} {actions}{f' with prefix {key_text(self.prefix)}' if self.prefix else ''}"


@command
async def changes(
    session: Session,
    words: tuple[str, ...],
    prefix: bool,
    from_key: bool,
    rev: int,
    limit: int,
    only_deleted: bool,
    min_keys: int,
    backup: str,
    candidate: str,
    identity: Path | None,
    skip_hash_check: bool,
) -> None:
    """List the latest revisions that changed a range, oldest first."""
    if len(words) > 2:
        raise bad_arguments("changes takes at most two arguments: a key and a range end")
    check_form(session.options.form)
    selected = interval(words, prefix, from_key) if words else interval([""], prefix=True, from_key=False)

    def is_match(found: Revision) -> bool:
        return found.keys >= min_keys and bool(found.deleted or not only_deleted)

    if backup:
        _search_backups(
            session, backup, identity, skip_hash_check, candidate, in_range(*selected), is_match, max(0, rev - 1), limit
        )
        return
    if skip_hash_check:
        raise bad_arguments("--skip-hash-check needs --backup")
    if candidate or identity:
        raise bad_arguments("--candidate and --identity need --backup")
    history = RangeHistory(session.cluster(BLOCKING_LINK), *selected)
    shown: deque[Revision] = deque(maxlen=limit or None)
    progress, matches = ProgressPrinter(), 0
    with with_remedies("list the changes", "read", "the history was compacted meanwhile, so run this again"):
        oldest, newest = await history.oldest_revision(), await history.current_revision()
        after = max(oldest, rev - 1 if rev else newest - _RECENT_REVISIONS)
        async for events in history.events(after, newest):
            for revision, group in groupby(events, lambda event: event.kv.mod_revision):
                progress(f"revision reached, of {newest}", revision)
                found = Revision.of(revision, group)
                if is_match(found):
                    shown.append(found)
                    matches += 1
    summary = f"Found {counted(matches, 'revision')} after revision {after}"
    if len(shown) < matches:
        summary += f", of which --limit shows the last {len(shown)}"
    if after > oldest:
        summary += f". Use --rev {oldest + 1} to search the whole history"
    elif oldest > 1:
        summary += ". Earlier changes are compacted. To search the backups, add --backup LOCATION"
    simple = "\n".join([*(found.describe() for found in shown), f"{summary}."])
    lists = {"changes": [found._asdict() for found in shown]}
    form = session.options.form
    session.write(render_report(form, simple, lists, after_revision=after, revision=newest, count=matches))
    if form == "table":
        print_status(f"{summary}.")


def _search_backups(
    session: Session,
    location: str,
    identity: Path | None,
    skip_hash_check: bool,
    candidate: str,
    is_wanted: Callable[[bytes], bool],
    is_match: Callable[[Revision], bool],
    after: int,
    limit: int,
) -> None:
    """List the changes in the backups, each with the flags that name the point before it."""
    shown: deque[tuple[str, Record]] = deque(maxlen=limit or None)
    matches = gap_matches = reached = 0
    gaps: list[str] = []
    with (
        clean_up_on_signal(),
        open_past(
            location, identity, verifies=not skip_hash_check, if_missing=Exit.BAD_ARGUMENTS, without_key=Exit.ERROR
        ) as past,
    ):
        has_several = len(past.histories.by_name) > 1
        for history in searched_histories(past.histories, candidate):
            search = ChangeSearch(past, history, is_wanted, after)
            for change in search.changes():
                if is_match(found := Revision.of(change.revision, change.events)):
                    record = found._asdict() | {"before_revision": change.before, "backup": change.backup.name}
                    shown.append((_describe_change(found, change, has_several), record))
                    matches += 1
                    gap_matches += change.is_gap
            gaps += [_describe_gap(gap, history.tip.backup.name * has_several) for gap in search.gaps]
            reached = max(reached, search.reached)
            _report_unsearched(past.plan, history, search.reached)
    counts = counted(matches - gap_matches, "change") + f" and {counted(gap_matches, 'gap')}" * bool(gap_matches)
    summary = f"Found {counts} in the backups, which end at revision {reached}."
    if len(shown) < matches:
        summary += f" Because of --limit, only the last {len(shown)} are shown."
    if len(gaps) > _NAMED_GAPS:
        summary += f"\nThese are the last {_NAMED_GAPS} of {len(gaps)} gaps:"
    summary = "\n".join([summary, *gaps[-_NAMED_GAPS:]])
    simple, form = "\n".join([*(line for line, _ in shown), summary]), session.options.form
    session.write(render_report(form, simple, {"changes": [record for _, record in shown]}, count=matches))
    if form == "table":
        print_status(summary)


def _describe_gap(gap: Gap, candidate: str) -> str:
    """Return a gap's line. It suggests no backup of another history, whose state a restore may have discarded."""
    line = f"Revisions {gap.first} to {gap.last} were compacted before a backup saved them."
    if gap.before:
        flags = f"--to {gap.before}" + f" --candidate {candidate}" * bool(candidate)
        return f"{line} To go back to before them, use {flags}"
    return line + " They follow a recovery, so go back to the point that was restored then." * gap.follows_recovery


def _report_unsearched(plan: Plan, history: History, reached: int) -> None:
    """Warn of the files that a search up to the revision `reached` left out. Raises if damage has ended it early."""
    last = plan.last_revision(history)
    if reached < last and plan.damage_in(history, reached, last):
        raise plan.shortfall(history, last)
    print_warnings([f"{problem}, so it was not searched" for problem in plan.damage_in(history, 0, last)])
    if reached < last:
        print_status(
            f"warning: revisions {reached + 1} to {last} were not searched, because a file of changes after "
            f"{history.tip.backup.name} is missing; put it back to search them"
        )


def _describe_change(found: Revision, change: FoundChange, names_history: bool) -> str:
    text = found.describe(f"revisions {change.before + 1} to {change.revision} together" * change.is_gap)
    since, until = (time and format_time(time) for time in (change.since, change.until))
    when = (
        f"between {since} and {until}"
        if since and until
        else f"after {since}"
        if since
        else f"by {until or 'the backup'}"
    )
    candidate = f" --candidate {change.backup.name}" * names_history
    return f"{text}, {when}; to go back to before that, use --to {change.before}{candidate}"


CHANGES: Final = Command(
    "changes",
    changes,
    "[KEY [RANGE_END]]",
    help="List the recent changes to a key, a range or all keys, grouped by revision, to find the one to `undo`.",
    flags=[
        *RANGE_FLAGS,
        number("rev", f"First revision to search (default: the last {_RECENT_REVISIONS:,} revisions).", 0, 0),
        number("limit", "Show only this many of the latest revisions; 0 shows all.", 20, 0),
        boolean("only-deleted", "Show only revisions that deleted keys."),
        number("min-keys", "Show only revisions that affected at least this many keys.", 1, 1),
        text(
            "backup",
            "Search this backup file, or all backups in this directory or URL, instead of the cluster.",
            role="input",
        ),
        CANDIDATE,
        IDENTITY,
        SKIP_HASH_CHECK,
    ],
)
