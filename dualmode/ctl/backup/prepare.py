"""The command `backup prepare`, which makes a point in the past the backup to restore."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from dualmode.backups.catalogue import read_histories
from dualmode.backups.errors import MissingKeyError
from dualmode.backups.format import encryption
from dualmode.backups.format.folded_snapshots import UNKNOWN_TTL_SECONDS
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.locations.addresses import open_source
from dualmode.backups.locations.directory import Directory, give_to_owner
from dualmode.backups.planning.plan_reports import describe_loss, describe_replaced
from dualmode.backups.planning.points import Point
from dualmode.backups.planning.selection import optional_encrypted
from dualmode.backups.restoring.choice import Choice, choose
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.prepared_backup import prepare
from dualmode.ctl.backup.source import (
    CANDIDATE,
    IDENTITY,
    TO,
    only_argument,
    open_past,
    print_warnings,
    suggesting_candidate,
)
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, path, text
from dualmode.ctl.errors import Exit, bad_arguments
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.output.report import counted
from dualmode.ctl.terminal.termination import clean_up_on_signal
from dualmode.storage.mvcc.keyvalue import lease_of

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
    encrypt_for: str,
    output: Path | None,
    dry_run: bool,
    **flags: str,
) -> None:
    target, sources = only_argument(words), [source for source in flags["from"].split(",") if source]
    if output and os.path.lexists(output):
        raise bad_arguments(f"{output} exists; choose another name for --output")
    if output and output.name.endswith(ENCRYPTED_SUFFIX) != bool(encrypt_for):
        raise bad_arguments(
            f"the name of --output must end with {ENCRYPTED_SUFFIX} if and only if --encrypt-for is set"
        )
    recipients = encryption.read_recipients(encrypt_for) if encrypt_for else []
    location, _ = open_source(target)
    # After a total loss, the directory can be gone too.
    is_new = bool(sources) and location.path is not None and not os.path.lexists(target)
    with ExitStack() as stack:
        pasts = [
            stack.enter_context(open_past(text, identity, if_missing=Exit.BAD_ARGUMENTS, without_key=Exit.ERROR))
            for text in (sources if is_new else [target, *sources])
        ]
        past, state = _choose(pasts, to, candidate, needs_key=bool(identity) or not dry_run)
        if dry_run:
            print("Nothing was written.")
            return
        locations = [one.histories for one in pasts]
        if not output and (is_new or pasts[0].file_name):
            locations.insert(0, read_histories(_create(Path(target)) if is_new else location))
        location = locations[0].listing.location
        optional = optional_encrypted(locations[0])
        regular = [entry for entry in locations[0].entries if entry.backup.name not in optional]
        is_encrypted = any(entry.backup.is_encrypted for entry in (state.entry, *regular[-1:]))
        if is_encrypted and not (recipients or output):
            if identity is None:
                raise bad_arguments(f"{location} has encrypted backups: specify --encrypt-for or --identity")
            recipients = encryption.recipients_of(identity)
            print(f"It is encrypted only for the keys in {identity}; --encrypt-for chooses others.")
        prepared = prepare(past, state, recipients, time.time(), output, locations)
    keys = prepared.keys
    print(f"Prepared {output or prepared.name}: {counted(keys.total, 'key')} at revision {prepared.revision}.")
    if keys.with_unknown_ttl:
        print(
            f"Warning: {counted(keys.with_unknown_ttl, 'key')} will have a TTL of {UNKNOWN_TTL_SECONDS} s, because "
            "the original TTL of the lease is unknown."
        )
    if not output:
        print(f"It is now the newest backup in {location}. Nothing was deleted, so you can choose again.")


def _choose(pasts: Sequence[Past], point: Point | None, candidate: str, needs_key: bool) -> Choice:
    """Find the state, and print what a restore of it means. A named file takes precedence over all locations."""
    searched = [past for past in pasts if past.file_name] or pasts
    with suggesting_candidate():
        try:
            choice, lines = choose(searched, point, candidate, read_all=True)
            has_leases = any(lease_of(value) for _, value in choice.past.rows(choice.state))
        except MissingKeyError:
            if needs_key:
                raise
            (choice, lines), has_leases = choose(searched, point, candidate, read_all=False), True
            print_warnings(["the files are encrypted, and were not verified without --identity"])
    past, state = choice
    print_warnings(past.warnings(state, point))
    lines += [f"Chose {state}.", *describe_loss(past.plan, state)]
    lines += [line for one in pasts for line in describe_replaced(one.histories, state)]
    if has_leases:
        lines.append(_LOCK_WARNING)
    print("\n".join(lines), flush=True)
    return choice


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
        text(
            "from",
            "Take the state from this snapshot file, or also search this location of another machine. Repeatable.",
            is_list=True,
            role="input",
        ),
        CANDIDATE,
        IDENTITY,
        text(
            "encrypt-for", "Encrypt for this age public key, or for every key in this file. Repeatable.", is_list=True
        ),
        path("output", "Write the result to this new file, and leave LOCATION unchanged.", "output"),
        boolean("dry-run", "Only verify and show the state that would be chosen."),
    ],
)
