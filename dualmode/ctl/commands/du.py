"""The `du` command, which shows what uses the space in a cluster or a backup."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from dualmode.api import mvccpb
from dualmode.backups.errors import AmbiguousBackupsError
from dualmode.backups.format.folded_snapshots import is_deletion
from dualmode.backups.planning.selection import select_newest
from dualmode.ctl.backup.source import IDENTITY, SKIP_HASH_CHECK, in_range, open_past
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number, text
from dualmode.ctl.commands.key_ranges import as_bytes, interval
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.keyspace.history import RangeHistory, with_remedies
from dualmode.ctl.keyspace.usage import Usage
from dualmode.ctl.output.report import Record, check_form, columns, render_report
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.ctl.terminal.termination import clean_up_on_signal

_TITLES: Final = {"prefixes": "", "largest": "Largest values:\n", "most_rewritten": "Most often rewritten:\n"}


@command
async def disk_usage(
    session: Session,
    words: tuple[str, ...],
    depth: int,
    min_percent: int,
    top: int,
    live_only: bool,
    backup: str,
    identity: Path | None,
    skip_hash_check: bool,
) -> None:
    """Print the space used under a prefix."""
    if len(words) > 1:
        raise bad_arguments("du takes at most one argument: a key prefix")
    if backup and live_only:
        raise bad_arguments("--live-only applies to a running cluster, not to --backup")
    if skip_hash_check and not backup:
        raise bad_arguments("--skip-hash-check needs --backup")
    if identity and not backup:
        raise bad_arguments("--identity needs --backup")
    check_form(session.options.form)
    prefix = words[0] if words else ""
    key, range_end = interval([prefix], prefix=True, from_key=False)
    usage = Usage(as_bytes(prefix))
    if backup:
        _read_backup(backup, identity, skip_hash_check, in_range(key, range_end), usage)
    else:
        with with_remedies("measure the keys", "read", "the history was compacted meanwhile, so run this again"):
            await _read(RangeHistory(session.cluster(BLOCKING_LINK), key, range_end), usage, live_only)
    lists = _lists(usage, depth, min_percent, top, live_only)
    simple = "\n\n".join(_TITLES[name] + columns(records) for name, records in lists.items() if records)
    session.write(render_report(session.options.form, simple, lists))


def _read_backup(
    source: str, identity: Path | None, skip_hash_check: bool, is_wanted: Callable[[bytes], bool], usage: Usage
) -> None:
    """Count every version in the newest backup. Later changes do not show what the cluster has compacted."""
    with clean_up_on_signal(), open_past(source, identity, verifies=not skip_hash_check) as past:
        try:
            backup = select_newest(past.histories)
        except AmbiguousBackupsError as error:
            raise AmbiguousBackupsError(f"{error}. Specify the path or URL of one") from None
        print_status(f"reading {backup}")
        for count, (name, value) in enumerate(past.snapshot(backup).items(b"key")):
            past.progress("records read", count)
            kv = mvccpb.KeyValue.FromString(value)
            if is_wanted(kv.key):
                usage.add(kv.key, len(kv.value), 0 if is_deletion(name) else kv.version)


async def _read(history: RangeHistory, usage: Usage, live_only: bool) -> None:
    """Count every stored version once: the keys at the oldest revision, and each change since."""
    oldest = await (history.current_revision() if live_only else history.oldest_revision())
    newest = oldest if live_only else await history.current_revision()
    progress, count = ProgressPrinter(), 0
    if oldest > 1:  # Revision 1 is always empty.
        async for page in history.pages(oldest):
            for kv in page:
                usage.add(kv.key, len(kv.value), kv.version)
            progress("records read", count := count + len(page))
    async for events in history.events(oldest, newest):
        for event in events:
            kv = event.kv
            usage.add(kv.key, len(kv.value), 0 if event.type else kv.version)
        progress("records read", count := count + len(events))


def _lists(usage: Usage, depth: int, min_percent: int, top: int, live_only: bool) -> dict[str, list[Record]]:
    lists: dict[str, list[Record]] = {
        "prefixes": [
            {"keys": used.keys, "live_bytes": used.live_bytes, "history_bytes": used.history_bytes, "prefix": prefix}
            for prefix, used in usage.by_prefix(depth, min_percent)
        ],
        "largest": [{"value_bytes": used.live_bytes - len(key), "key": key} for key, used in usage.largest(top)],
        "most_rewritten": [
            {
                "history_versions": used.history_versions,
                "history_bytes": used.history_bytes,
                "version": used.version,
                "key": key,
            }
            for key, used in usage.most_rewritten(top)
        ],
    }
    if live_only:  # The history is unknown rather than empty.
        for records in lists.values():
            records[:] = [{name: value for name, value in row.items() if "history" not in name} for row in records]
    return lists


DU: Final = Command(
    "du",
    disk_usage,
    "[PREFIX]",
    help="Show the keys, live bytes and history bytes by prefix, the largest values and the most often rewritten keys.",
    flags=[
        number("depth", "Number of folder levels to show below PREFIX.", 3, 0, 1000),
        number("min-percent", "Leave out folders with less than this percentage of the bytes.", 1, 0, 100),
        number("top", "Number of largest and of most often rewritten keys to show.", 5, 0),
        boolean("live-only", "Do not read the history, which is slow on etcd if it is long."),
        text(
            "backup",
            "Read this backup file, or the newest backup in this directory or URL, instead of a cluster.",
            role="input",
        ),
        IDENTITY,
        SKIP_HASH_CHECK,
    ],
)
