"""The `changes` command, which lists recent changes grouped by revision."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import groupby
from os.path import commonprefix
from typing import Final, NamedTuple

from dualmode.api import mvccpb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, interval
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.history import History, with_remedies
from dualmode.ctl.output.report import check_form, counted, key_text, render_report
from dualmode.ctl.progress import Progress, print_status
from dualmode.ctl.session import BLOCKING_LINK, Session, command

#: The number of revisions searched by default. etcd needs quadratic time to send a long history.
_RECENT_REVISIONS: Final = 10_000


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
        prefix = commonprefix([event.kv.key for event in events])  # noqa: RUF071 - keys are not paths
        return cls(revision, created, len(events) - created - deleted, deleted, prefix or b"")

    @property
    def keys(self) -> int:
        return self.created + self.changed + self.deleted

    def describe(self) -> str:
        """Return a line such as "revision 812 deleted 4,310 keys with prefix /app/"."""
        counts = (("created", self.created), ("changed", self.changed), ("deleted", self.deleted))
        if self.keys == 1:
            return f"revision {self.revision} {next(verb for verb, count in counts if count)} {key_text(self.prefix)}"
        actions = ", ".join(f"{verb} {counted(count, 'key')}" for verb, count in counts if count)
        return f"revision {self.revision} {actions}{f' with prefix {key_text(self.prefix)}' if self.prefix else ''}"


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
) -> None:
    """List the latest revisions that changed a range, oldest first."""
    if len(words) > 2:
        raise bad_arguments("changes takes at most two arguments: a key and a range end")
    check_form(session.options.form)
    selected = interval(words, prefix, from_key) if words else interval([""], prefix=True, from_key=False)
    history = History(session.cluster(BLOCKING_LINK), *selected)
    shown: deque[Revision] = deque(maxlen=limit or None)
    progress, matches = Progress(), 0
    with with_remedies("list the changes", "read", "the history was compacted meanwhile, so run this again"):
        oldest, newest = await history.oldest_revision(), await history.current_revision()
        after = max(oldest, rev - 1 if rev else newest - _RECENT_REVISIONS)
        async for events in history.events(after, newest):
            for revision, group in groupby(events, lambda event: event.kv.mod_revision):
                progress(f"revision reached, of {newest}", revision)
                found = Revision.of(revision, group)
                if found.keys >= min_keys and (found.deleted or not only_deleted):
                    shown.append(found)
                    matches += 1
    summary = f"Found {counted(matches, 'revision')} after revision {after}"
    if len(shown) < matches:
        summary += f", of which --limit shows the last {len(shown)}"
    if after > oldest:
        summary += f". Use --rev {oldest + 1} to search the whole history"
    elif oldest > 1:
        summary += ". Earlier changes are compacted"
    simple = "\n".join([*(found.describe() for found in shown), f"{summary}."])
    lists = {"changes": [found._asdict() for found in shown]}
    form = session.options.form
    session.write(render_report(form, simple, lists, after_revision=after, revision=newest, count=matches))
    if form == "table":
        print_status(f"{summary}.")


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
    ],
)
