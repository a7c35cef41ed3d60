"""The `import` command, which writes the keys of a file."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import BinaryIO, Final

from dualmode.client.core.cluster import Cluster
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, text
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.errors import CommandError, Exit, bad_arguments, check_count
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.keyspace import key_files
from dualmode.ctl.keyspace.history import with_remedies
from dualmode.ctl.keyspace.importing import plan
from dualmode.ctl.keyspace.writes import Write, WriteOutcome, execute
from dualmode.ctl.output.report import Record, check_form, counted, key_text, render_report
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.ctl.terminal.termination import clean_up_on_signal
from dualmode.runtime.garbage_collection import collector_paused

#: The outcomes that leave a key unlike the file, and what the user can do about each.
_REMEDIES: Final = {
    WriteOutcome.DIFFERENT: "--overwrite replaces such values",
    WriteOutcome.CONFLICT: "another client has written during the import, so check those keys before you repeat it",
    WriteOutcome.TOO_LARGE: "raise the members' --max-request-bytes",
}
_READ_BYTES: Final = 1 << 20


@command
async def import_keys(
    session: Session,
    words: tuple[str, ...],
    prefix: str,
    dest_prefix: str | None,
    overwrite: bool,
    dry_run: bool,
    empty_values: bool,
) -> None:
    """Check a file, compare it with the cluster's keys, and write those that differ."""
    check_count(words, 1, "import takes one file, or - for standard input")
    check_form(session.options.form)
    cluster = session.cluster(BLOCKING_LINK)  # A password on standard input precedes the file.
    with collector_paused():  # It would scan the growing list of entries again and again.
        new_prefix = prefix if dest_prefix is None else dest_prefix
        pairs, leased_keys, may_lack_values = _read(words[0])
        if may_lack_values and not empty_values:
            raise CommandError(
                "cannot import the file: it has no values, as with `etcdctl get --keys-only`; if its values really are "
                "all empty, add --empty-values. Nothing was written.",
                Exit.INVALID_INPUT,
            )
        if left_out := sum(key.startswith(as_bytes(prefix)) for key in leased_keys):
            print_status(f"Leaving out {counted(left_out, 'key')} with a lease.")
        writes = _creations(pairs, as_bytes(prefix), as_bytes(new_prefix), may_be_empty=left_out > 0)
        del pairs
    progress = ProgressPrinter()
    with with_remedies("read the current keys", "readwrite", ""):
        await plan(cluster, writes, overwrite, partial(progress, f"keys compared, of {len(writes)}"))
    await _execute(cluster, writes, dry_run, progress)
    _report(session, writes, dry_run)


def _read(name: str) -> key_files.KeyFile:
    """Return the contents of the file `name`. Raises CommandError."""
    shown = "standard input" if name == "-" else name
    try:
        with nullcontext(sys.stdin.buffer) if name == "-" else open(name, "rb") as file:
            return key_files.parse(_content(file))
    except OSError as error:
        raise CommandError(f"cannot read {shown}: {error.strerror}", Exit.IO) from None
    except key_files.KeyFileError as error:
        raise CommandError(f"cannot import {shown}: {error}. Nothing was written.", Exit.INVALID_INPUT) from None


def _content(file: BinaryIO) -> bytearray:
    """Read `file` up to the limit. Raises KeyFileError if it is larger, without reading it if its size is known."""
    content, size_bytes = bytearray(), os.fstat(file.fileno()).st_size
    while max(size_bytes, len(content)) <= key_files.MAX_FILE_BYTES:
        if not (chunk := file.read(_READ_BYTES)):
            return content
        content += chunk
    raise key_files.KeyFileError("it is larger than 1 GiB; export narrower prefixes, or use a backup")


def _creations(pairs: dict[bytes, bytes], prefix: bytes, new_prefix: bytes, may_be_empty: bool) -> list[Write]:
    """Return a write for each key that starts with `prefix`, under `new_prefix` and in order. Raises CommandError."""
    writes = [
        Write(new_prefix + key[len(prefix) :], pairs[key], 0, 0) for key in sorted(pairs) if key.startswith(prefix)
    ]
    if pairs and not writes and not may_be_empty:
        raise bad_arguments(
            f"no key in the file starts with {key_text(prefix)}; --prefix selects keys, and --dest-prefix moves them"
        )
    if writes and not writes[0].key:
        raise bad_arguments(f"the key {key_text(prefix)} would get an empty name; choose another --dest-prefix")
    if ignored := len(pairs) - len(writes):
        print_status(f"Ignoring {counted(ignored, 'key')} outside {key_text(prefix)}.")
    return writes


async def _execute(cluster: Cluster, writes: Sequence[Write], is_dry_run: bool, progress: ProgressPrinter) -> None:
    """Make the writes. If an error or a signal stops that, say what was written."""
    planned = sum(write.outcome is WriteOutcome.PLANNED for write in writes)
    stage = f"keys {'checked' if is_dry_run else 'written'}, of {planned}"
    with clean_up_on_signal(), with_remedies("write the keys", "readwrite", ""):
        try:
            await execute(cluster, writes, partial(progress, stage), is_dry_run)
        except BaseException:
            if not is_dry_run:
                print_status(_describe_stop(writes))
            raise


def _describe_stop(writes: Sequence[Write]) -> str:
    unsure = sum(write.outcome is WriteOutcome.SENT for write in writes)
    return " ".join(
        [
            "The import stopped.",
            *_summary(writes, is_dry_run=False),
            *([f"Another {counted(unsure, 'key')} may have been written."] if unsure else []),
            "Repeating the command continues it.",
        ]
    )


def _summary(writes: Sequence[Write], is_dry_run: bool) -> list[str]:
    made = WriteOutcome.PLANNED if is_dry_run else WriteOutcome.DONE
    actions = Counter(write.action for write in writes if write.outcome is made)
    outcomes = Counter(write.outcome for write in writes)
    created, changed = counted(actions["create"], "key"), f"{actions['change']:,}"
    done = (
        f"This would create {created} and change {changed}"
        if is_dry_run
        else f"Created {created} and changed {changed}"
    )
    return [
        f"{done}; {outcomes[WriteOutcome.ALREADY_DONE]:,} already had the file's value.",
        *(
            f"{counted(outcomes[outcome], 'key')} skipped ({outcome}): {remedy}."
            for outcome, remedy in _REMEDIES.items()
            if outcomes[outcome]
        ),
        *(["Nothing was written."] if is_dry_run else []),
    ]


def _report(session: Session, writes: Sequence[Write], is_dry_run: bool) -> None:
    """Print the skipped and the planned writes. Raises CommandError if one was skipped against the user's wish."""
    listed = [write for write in writes if write.outcome in _REMEDIES or write.outcome is WriteOutcome.PLANNED]
    records: list[Record] = [{"action": it.action, "outcome": it.outcome.value, "key": it.key} for it in listed]
    summary = "\n".join(_summary(writes, is_dry_run))
    simple = "\n".join([*(write.describe() for write in listed), summary])
    outcomes = Counter(write.outcome for write in writes)
    counts = {"written": outcomes[WriteOutcome.DONE], "equal": outcomes[WriteOutcome.ALREADY_DONE]}
    session.write(render_report(session.options.form, simple, {"keys": records}, **counts))
    if session.options.form == "table":
        print_status(summary)
    if failed := outcomes[WriteOutcome.CONFLICT] + outcomes[WriteOutcome.TOO_LARGE]:
        raise CommandError(f"{counted(failed, 'key')} could not be imported")


IMPORT: Final = Command(
    "import",
    import_keys,
    "FILE",
    help="""Create the keys in FILE, and list the existing ones that have another value.

FILE is from `dualmode ctl export`, the status page or `etcdctl get --prefix -w json`; - is standard input. It may have
up to 1 GiB, and is checked before anything is written. Keys are written in several transactions, and never if another
client has changed them meanwhile. Keys that have a lease in FILE are left out. If the import stops, repeat it.""",
    roles=["input"],
    flags=[
        boolean("overwrite", "Also replace the values of existing keys, which keep their leases."),
        boolean("dry-run", "Only list what would be written, and check permissions and sizes, but not quotas."),
        boolean("empty-values", "Accept a file from etcdctl whose values are all empty, which is otherwise refused."),
        text("prefix", "Import only the file's keys that start with this prefix."),
        Flag("dest-prefix", str, None, "Prefix to import under. It replaces --prefix, or else precedes each key."),
    ],
)
