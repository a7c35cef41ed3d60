"""The command `backup prepare`, which makes a point in the past the backup to restore."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

from dualmode.backups.catalogue import read_histories
from dualmode.backups.errors import AmbiguousBackupsError, DamagedBackupError, UnrestorablePointError
from dualmode.backups.format import encryption
from dualmode.backups.format.folded_snapshots import UNKNOWN_TTL_SECONDS
from dualmode.backups.format.listing import read_listing
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.locations.directory import Directory, give_to_owner
from dualmode.backups.locations.interface import Location, shell_word
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.plan_reports import describe_earlier_users, describe_loss, describe_replaced
from dualmode.backups.planning.points import AtRevision, Point
from dualmode.backups.planning.routes import PastState
from dualmode.backups.planning.selection import optional_encrypted
from dualmode.backups.restoring.choice import choose
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.prepared_backup import Prepared, prepare
from dualmode.ctl.backup.source import (
    CANDIDATE,
    IDENTITY,
    SKIP_HASH_CHECK,
    TO,
    only_argument,
    open_past,
    print_warnings,
    reserve_flag,
    suggesting_candidate,
)
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, path, text
from dualmode.ctl.errors import Exit, bad_arguments
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.output.report import counted
from dualmode.ctl.terminal.termination import clean_up_on_signal

_LOCK_WARNING: Final = (
    "Warning: a lock or leadership that was released after this point returns, and stays while its client renews the "
    "lease. Restart those clients, or run `dualmode ctl lease revoke ID`; the key of a lock ends with that ID."
)


@clean_up_on_signal()
def _prepare(
    call: Call,
    words: tuple[str, ...],
    to: Point | None,
    candidate: str,
    identity: Path | None,
    skip_hash_check: bool,
    encrypt_for: str,
    output: Path | None,
    reserve_bytes: int | None,
    dry_run: bool,
    **flags: str,
) -> None:
    target, sources = only_argument(words), _split_sources(flags["from"])
    if output and os.path.lexists(output):
        raise bad_arguments(f"{output} exists; choose another name for --output")
    if output and output.name.endswith(ENCRYPTED_SUFFIX) != bool(encrypt_for):
        raise bad_arguments(
            f"the name of --output must end with {ENCRYPTED_SUFFIX} if and only if --encrypt-for is set"
        )
    recipients = encryption.read_recipients(encrypt_for) if encrypt_for else []
    given = flags | {
        "identity": identity,
        "skip-hash-check": skip_hash_check,
        "encrypt-for": encrypt_for,
        "output": output,
        "reserve-bytes": reserve_bytes,
        "dry-run": dry_run,
    }
    # The dry run is meant for a running cluster. The real command may be the way out of a disaster, so by default it
    # can use all the space.
    reserve_bytes = reserve_bytes if dry_run else reserve_bytes or 0
    opened = partial(
        open_past,
        identity=identity,
        verifies=not skip_hash_check,
        if_missing=Exit.BAD_ARGUMENTS,
        without_key=Exit.ERROR,
    )
    # After a total loss, the directory can be gone too.
    is_new = bool(sources) and open_location(target).path is not None and not os.path.lexists(target)
    with ExitStack() as stack:
        own = None if is_new else stack.enter_context(opened(target))
        others = [stack.enter_context(opened(source)) for source in sources]
        locations = [one.histories for one in (own, *others) if one]
        adapted = partial(_adapt_advice, [one.listing.location for one in locations], target)
        try:
            with suggesting_candidate():
                (past, state), lines = choose(own, others, to, candidate)
        except (AmbiguousBackupsError, DamagedBackupError, UnrestorablePointError) as error:
            raise type(error)(adapted(given | {"candidate": candidate}, str(error))) from None
        print_warnings([adapted(given, warning) for warning in past.warnings(state, to)])
        replaced = [line for one in locations for line in describe_replaced(one, state, past.histories)]
        users = describe_earlier_users(past.plan, state) if isinstance(to, AtRevision) else []
        lines += [f"Chose {state}.", *users, *describe_loss(past.plan, state), *replaced]
        print(adapted(given, "\n".join(lines)), flush=True)
        if not output:
            locations.insert(0, _destination(own, Path(target), dry_run))
            recipients = recipients or _implied_recipients(locations[0], state, identity)
        prepared = prepare(
            past, state, recipients, time.time(), output, locations, reserve_bytes=reserve_bytes, is_dry_run=dry_run
        )
    _report(prepared, output, locations[0].listing.location, dry_run)
    if dry_run:
        # The newest state is not pinned, so that it includes the writes that are backed up until the real command.
        point = to and (state.revision if past.file_name else state.exact_point)
        command = _command(target, given | {"dry-run": False, "candidate": candidate, "to": point})
        print(f"To carry this out, run `{command}`.\nNothing was written.")


def _adapt_advice(searched: Sequence[Location], target: str, flags: Mapping[str, object], message: str) -> str:
    """Return `message` with `target` and `flags` in each command that it recommends for another point.

    A plan knows only its own location, so its command would write there, even for --from, --output or --dry-run.
    """
    for location in searched:
        advised = f"`dualmode backup prepare {shell_word(location)} --to "
        message = message.replace(advised, f"`{_command(target, flags)} --to ")
    return message


def _command(target: str, flags: Mapping[str, object]) -> str:
    """Return this command for a shell, with those of `flags` that are set."""
    words = ["dualmode", "backup", "prepare", target]
    for name, value in flags.items():
        if value is True:
            words.append(f"--{name}")
        elif value is not False and value not in (None, ""):
            words += [f"--{name}", str(value)]
    return shlex.join(words)


def _source(text: str) -> str:
    if not text.strip(","):
        raise ValueError("expected a file, a directory or a URL")
    return text


def _split_sources(text: str) -> list[str]:
    """Split a list at its commas, except for those in the name of an existing file."""
    parts, sources = text.split(","), []
    while parts:
        count = next((count for count in range(len(parts), 1, -1) if os.path.exists(",".join(parts[:count]))), 1)
        sources.append(",".join(parts[:count]))
        del parts[:count]
    return list(filter(None, sources))


def _destination(own: Past | None, target: Path, is_dry_run: bool) -> Histories:
    """Return the histories of the location that receives the result. Without `own`, that is the new `target`."""
    if own is None:
        return Histories(read_listing(Directory(target) if is_dry_run else _create(target), {}))
    return read_histories(own.location) if own.file_name else own.histories


def _implied_recipients(destination: Histories, state: PastState, identity: Path | None) -> list[Any]:
    """Return the public keys of `identity` if the state or its destination is encrypted, and otherwise none."""
    optional = optional_encrypted(destination)
    regular = [entry for entry in destination.entries if entry.backup.name not in optional]
    has_encrypted_changes = any(segment.is_encrypted for segment, _ in state.segments())
    if not (has_encrypted_changes or any(entry.backup.is_encrypted for entry in (state.entry, *regular[-1:]))):
        return []
    if identity is None:
        raise bad_arguments(
            f"{destination.listing.location} has encrypted backups: specify --encrypt-for or --identity"
        )
    print(f"It is encrypted only for the keys in {identity}; --encrypt-for chooses others.")
    return encryption.recipients_of(identity)


def _report(prepared: Prepared, output: Path | None, location: Location, is_dry_run: bool) -> None:
    keys = prepared.keys
    if keys.with_lease:
        print(_LOCK_WARNING)
    if keys.with_unknown_ttl:
        print(
            f"Warning: {counted(keys.with_unknown_ttl, 'key')} will have a TTL of {UNKNOWN_TTL_SECONDS} s, because "
            "the original TTL of the lease is unknown."
        )
    if is_dry_run:
        print(f"The state has {counted(keys.total, 'key')}, and can be stored in {output or location}.")
        return
    print(f"Prepared {output or prepared.name}: {counted(keys.total, 'key')} at revision {prepared.revision}.")
    if not output:
        print(f"It is now the newest backup in {location}. Nothing was deleted, so you can choose again.")


def _create(directory: Path) -> Directory:
    directory.mkdir(parents=True, mode=0o700)
    give_to_owner(directory, directory.parent)
    print(f"Created {directory}. If the members run as another user, make that user its owner with `chown -R`.")
    return Directory(directory)


PREPARE: Final = Command(
    "prepare",
    _prepare,
    "LOCATION|FILE",
    roles=["output"],
    help="Store the state at a backup, a revision or a time as the newest backup in LOCATION, at a revision that makes "
    "every watcher resynchronize. For FILE, the result is stored in its directory. Deletes nothing.",
    flags=[
        TO,
        Flag(
            "from",
            _source,
            "",
            "Take the state from this snapshot file, or also search this location of another machine. Repeatable.",
            is_list=True,
            role="input",
        ),
        CANDIDATE,
        IDENTITY,
        SKIP_HASH_CHECK,
        text(
            "encrypt-for", "Encrypt for this age public key, or for every key in this file. Repeatable.", is_list=True
        ),
        path("output", "Write the result to this new file, and leave LOCATION unchanged.", "output"),
        reserve_flag("0, but with --dry-run the same as for `backup take`"),
        boolean("dry-run", "Do all the work and every check, discard the result, and print the real command."),
    ],
)
