"""The commands `backup take`, `list`, `check`, `copy` and `restore`."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.link import finish
from dualmode.client.status import CallError
from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.backups import encryption
from dualmode.ctl.backups.directory import Backup, list_backups, newer_with_suffix
from dualmode.ctl.backups.retention import KeepRule, parse_rule
from dualmode.ctl.backups.taking import METRICS_FILE_NAME, BackupResult, Plan, command_line, metrics_text, take
from dualmode.ctl.backups.verification import (
    name_mismatch_error,
    newest_intact,
    newest_revision_in,
    truncation_error,
    verification_error,
)
from dualmode.ctl.call import Call
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, UsageError, boolean, duration, path, text
from dualmode.ctl.commands.data_dirs import copy_command
from dualmode.ctl.commands.snapshots import restore_command, restore_snapshot
from dualmode.ctl.errors import CommandError, Exit, bad_arguments
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.output.table import table
from dualmode.ctl.progress import print_status
from dualmode.ctl.session import BLOCKING_LINK, Session
from dualmode.ctl.snapshot_save import save
from dualmode.ctl.termination import clean_up_on_signal
from dualmode.errors import DualmodeError, StorageError

#: The delay before a failed backup is retried, unless the next one is due sooner.
_RETRY_SECONDS: Final = 60.0
#: A backup dated further in the future than this does not show that backups are still being taken.
_MAX_CLOCK_SKEW_SECONDS: Final = 3600.0
_STATUS: Final = "/etcdserverpb.Maintenance/Status"


def _directory(words: Sequence[str]) -> Path:
    if len(words) != 1:
        raise UsageError("expected one argument: the backup DIRECTORY")
    return Path(words[0])


@clean_up_on_signal()
def _take(call: Call, words: tuple[str, ...], to_command: str, every: float, keep: KeepRule, encrypt_for: str) -> None:
    directory = _directory(words) if words else None
    if directory is None and not to_command:
        raise bad_arguments("no destination for the backup: specify a DIRECTORY, --to-command, or both")
    session = Session(call.options)
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    plan = Plan(directory, to_command, keep, encryption.read_recipients(encrypt_for) if encrypt_for else ())
    while True:
        started = time.monotonic()
        pause_seconds = every
        try:
            taken = take(plan, lambda path: _save(session, path))
        except (DualmodeError, OSError) as error:
            if not every:
                raise
            session.warn(f"the backup failed and will be retried: {error}")
            pause_seconds = min(every, _RETRY_SECONDS)
        else:
            if problem := _report(taken, directory):
                if not every:
                    raise problem
                session.warn(str(problem))
        if not every:
            return
        time.sleep(max(0.0, started + pause_seconds - time.monotonic()))


def _save(session: Session, path: Path) -> None:
    """Save a snapshot from the first endpoint that provides one.

    Endpoints without a leader are tried last, because they may have been partitioned for a long time.
    """
    with_leader = [endpoint for endpoint in session.endpoints if _has_leader(session, endpoint)]
    without_leader = [endpoint for endpoint in session.endpoints if endpoint not in with_leader]
    endpoints = with_leader + without_leader
    for endpoint in endpoints:
        try:
            save(session.options, path, endpoint)
        except DualmodeError:
            if endpoint == endpoints[-1]:
                raise
        else:
            if endpoint in without_leader:
                session.warn(f"warning: {endpoint} has no leader, so the backup may lack recent writes")
            return


def _has_leader(session: Session, endpoint: str) -> bool:
    """Return whether the member at `endpoint` reports a leader. One that fails to report may still give a snapshot."""
    call = session.cluster(BLOCKING_LINK, endpoint).call(_STATUS, pb.StatusRequest(), pb.StatusResponse)
    try:
        return bool(finish(call).leader)
    except CallError:
        return False


def _report(taken: BackupResult, directory: Path | None) -> CommandError | None:
    """Write the metrics file and print the result. Return any secondary error; the backup itself has succeeded."""
    problems, code = [], Exit.ERROR
    if taken.pruning_error:
        problems.append(f"an older backup could not be deleted: {taken.pruning_error}")
    for report in (_write_metrics, _print_taken):
        try:
            report(taken, directory)
        except OSError as error:
            problems.append(f"its result could not be written: {error}")
            code = Exit.IO
    return CommandError(f"the backup was taken, but {'; '.join(problems)}", code) if problems else None


def _print_taken(taken: BackupResult, directory: Path | None) -> None:
    took = format_duration(round(taken.took_seconds * 100) * SECOND // 100)
    print(f"{taken.name}: revision {taken.revision}, {format_size(taken.size_bytes)}, verified, in {took}", flush=True)


def _write_metrics(taken: BackupResult, directory: Path | None) -> None:
    if directory is not None:
        part = directory / f".{METRICS_FILE_NAME}"
        part.write_text(metrics_text(taken, time.time()))
        part.replace(directory / METRICS_FILE_NAME)


def _list(call: Call, words: tuple[str, ...]) -> None:
    directory = _directory(words)
    backups = list_backups(directory)
    if not backups:
        print(f"{directory} has no backups.")
        return
    rows = [
        [backup.path.name, str(backup.revision), format_size(backup.size_bytes), _age(backup)] for backup in backups
    ]
    print(table(("NAME", "REVISION", "SIZE", "AGE"), rows))


def _age(backup: Backup) -> str:
    return format_duration(max(0, int(time.time() - backup.taken_at)) * SECOND)


@clean_up_on_signal()
def _check(call: Call, words: tuple[str, ...], max_age: float, read_all: bool, identity: Path | None) -> None:
    directory = _directory(words)
    backups = list_backups(directory) if directory.is_dir() else []
    if not backups:
        raise CommandError(f"{directory} has no backups")
    if time.time() - backups[0].taken_at > max_age:
        raise CommandError(f"the newest backup is {_age(backups[0])} old: {backups[0].path.name}")
    if backups[0].taken_at - time.time() > _MAX_CLOCK_SKEW_SECONDS:
        raise CommandError(
            f"{backups[0].path.name} is dated ahead of this machine's clock, so its age is unknown. Correct the "
            "clock, or rename the file to the time at which it was taken"
        )
    if read_all and backups[0].is_encrypted and identity is None:
        raise bad_arguments(
            f"{backups[0].path.name} is encrypted: --read-all needs the secret key file, given with --identity"
        )
    if problem := truncation_error(backups[0]) or (verification_error(backups[0], identity) if read_all else ""):
        raise CommandError(f"the newest backup is damaged: {problem}")
    print(f"{backups[0].path.name} is {_age(backups[0])} old")


@clean_up_on_signal()
def _restore(call: Call, words: tuple[str, ...], identity: Path | None, **flags: Any) -> None:
    if len(words) != 1:
        raise UsageError("backup restore takes one argument: a backup directory or a backup file")
    source = Path(words[0])
    if not source.is_dir():
        _restore_file(call, source, identity, **flags)
        return
    backups = list_backups(source)
    if changed := newer_with_suffix(source):
        other = f", or restore {backups[0].path} by name" if backups else ""
        raise CommandError(
            f"{changed} is the newest backup, but it is compressed or incomplete: decompress it, or wait for the "
            f"copy to finish{other}"
        )
    if not backups:
        raise CommandError(f"{source} has no backups")
    newest = backups[0]
    try:
        _restore_file(call, newest.path, identity, newest, **flags)
    except StorageError:
        if not os.access(newest.path, os.R_OK):
            raise
        problem = verification_error(newest, identity)
        if not problem:
            raise
        intact = newest_intact(backups[1:], identity)
        if intact is None:
            raise CommandError(f"{newest.path} is damaged ({problem}), and {source} has no intact backup") from None
        raise CommandError(
            f"{newest.path} is damaged ({problem}). The newest intact backup is {intact.path}, {_age(intact)} old: "
            "restore all members from that file"
        ) from None


def _restore_file(
    call: Call, source: Path, identity: Path | None, expected: Backup | None = None, **flags: Any
) -> None:
    """Restore `source`, decrypting it if necessary. If `expected` is given, the contents must match its revision."""
    print_status(f"restoring {source}")
    if source.suffix != ".age":
        _restore_plaintext(call, source, expected, **flags)
        return
    if identity is None:
        raise bad_arguments(f"{source.name} is encrypted: specify the secret key file with --identity")
    with tempfile.TemporaryDirectory(prefix="dualmode-") as scratch:
        plaintext = Path(scratch) / source.stem
        encryption.decrypt(source, plaintext, identity)
        _restore_plaintext(call, plaintext, expected, **flags)


def _restore_plaintext(call: Call, plaintext: Path, expected: Backup | None, **flags: Any) -> None:
    if expected is not None and (problem := name_mismatch_error(expected, newest_revision_in(plaintext))):
        raise StorageError(problem)
    restore_snapshot(call, (str(plaintext),), **flags)


BACKUP: Final = Command(
    "backup",
    help="Take, verify, prune and restore backups.",
    commands=[
        Command(
            "take",
            _take,
            "[DIRECTORY]",
            help="Take a snapshot of a running member, verify it, and store it in DIRECTORY.",
            flags=[
                duration("every", "Keep running and take a backup at this interval, such as 1h."),
                Flag(
                    "keep",
                    parse_rule,
                    parse_rule(""),
                    "Keep one backup for each of the last N hours, days and weeks, such as 24h,7d,4w.",
                ),
                text(
                    "encrypt-for",
                    "Encrypt for this age public key, or for every key in this file. Repeatable.",
                    is_list=True,
                ),
                Flag("to-command", command_line, "", "Run this command with each backup on its standard input."),
            ],
        ),
        Command(
            "list",
            _list,
            "DIRECTORY",
            help="List the backups in DIRECTORY.",
        ),
        Command(
            "check",
            _check,
            "DIRECTORY",
            help="Fail if the newest backup in DIRECTORY is missing, too old or truncated. Intended for monitoring.",
            flags=[
                duration("max-age", "Maximum age of the newest backup.", 26 * 3600.0),
                boolean("read-all", "Read the newest backup completely and verify its hash."),
                path("identity", "File with the age secret key, needed by --read-all for an encrypted backup."),
            ],
        ),
        copy_command("copy"),
        Command(
            "restore",
            _restore,
            "DIRECTORY|FILE",
            help="Create a data dir from the newest backup in DIRECTORY, or from FILE. Accepts the flags of "
            "`dualmode snapshot restore`.",
            flags=[path("identity", "File with the age secret key of an encrypted backup."), *restore_command().flags],
        ),
    ],
)
