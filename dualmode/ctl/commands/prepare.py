"""The command `backup prepare`, which makes a point in the past the backup to restore."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

from dualmode.backups.format import encryption
from dualmode.backups.format.folding import UNKNOWN_TTL_SECONDS
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.planning.histories import DOUBTS
from dualmode.backups.planning.points import Point
from dualmode.backups.restoring.past import Past, PastState
from dualmode.backups.restoring.preparing import prepare
from dualmode.ctl.backup_source import CANDIDATE, IDENTITY, TO, find_state, location_in, open_past
from dualmode.ctl.call import Call
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, path, text
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.output.report import counted
from dualmode.ctl.termination import clean_up_on_signal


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
) -> None:
    location_in(words)
    if output and os.path.lexists(output):
        raise bad_arguments(f"{output} exists; choose another name for --output")
    if output and output.name.endswith(ENCRYPTED_SUFFIX) != bool(encrypt_for):
        raise bad_arguments(
            f"the name of --output must end with {ENCRYPTED_SUFFIX} if and only if --encrypt-for is set"
        )
    recipients = encryption.read_recipients(encrypt_for) if encrypt_for else []
    with open_past(words[0], identity) as past:
        state = find_state(past, to, candidate)
        print("\n".join(_describe(past, state)), flush=True)
        if dry_run:
            print("Nothing was written.")
            return
        is_encrypted = state.entry.backup.is_encrypted or past.histories.entries[-1].backup.is_encrypted
        if is_encrypted and not (recipients or output):
            if identity is None:
                raise bad_arguments(f"{past.location} has encrypted backups: specify --encrypt-for or --identity")
            recipients = encryption.recipients_of(identity)
            print(f"It is encrypted only for the keys in {identity}; --encrypt-for chooses others.")
        prepared = prepare(past, state, recipients, time.time(), output)
    keys = prepared.keys
    print(f"Prepared {output or prepared.name}: {counted(keys.total, 'key')} at revision {prepared.revision}.")
    if keys.with_unknown_ttl:
        print(
            f"Warning: {counted(keys.with_unknown_ttl, 'key')} will have a TTL of {UNKNOWN_TTL_SECONDS} s, because "
            "the original TTL of the lease is unknown."
        )
    if not output:
        print(f"It is now the newest backup in {past.location}. Nothing was deleted, so you can choose again.")


def _describe(past: Past, state: PastState) -> list[str]:
    record = state.entry.record
    lines = [f"Chose {state}."]
    if record.health in DOUBTS:
        lines.append(f"Warning: {DOUBTS[record.health]}.")
    if state.revision < record.revision:
        lines.append(f"Users and roles are those of the later revision {record.revision}.")
    if state.chain is not None:
        lines.append("Users and roles are those of that backup.")
    own = past.histories.by_name.get(record.history)
    last = own.last_revision if own else 0
    if last > state.revision:
        lost = counted(last - state.revision, "revision")
        lines.append(f"A restore loses the {lost} up to {last}, and every write that was not backed up.")
    else:
        lines.append("A restore loses every write that was not backed up.")
    lines += [
        f"It also replaces the history that ends with {history.tip.backup.name}."
        for history in past.histories.current
        if history.name != record.history
    ]
    return lines


PREPARE: Final = Command(
    "prepare",
    _prepare,
    "LOCATION",
    roles=["output"],
    help="Store the state at a backup, a revision or a time as the newest backup in LOCATION, at a revision that makes "
    "every watcher resynchronize. Deletes nothing.",
    flags=[
        TO,
        CANDIDATE,
        IDENTITY,
        text(
            "encrypt-for", "Encrypt for this age public key, or for every key in this file. Repeatable.", is_list=True
        ),
        path("output", "Write the result to this new file, and leave LOCATION unchanged.", "output"),
        boolean("dry-run", "Only show which state would be chosen."),
    ],
)
