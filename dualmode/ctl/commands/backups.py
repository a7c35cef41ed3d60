"""The commands `backup take`, `list`, `check`, `copy` and `restore`."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.backups import encryption
from dualmode.backups.catalogue import Backup, list_backups, newest_backup
from dualmode.backups.errors import DamagedBackupError
from dualmode.backups.fetching import fetched, newest_intact, plaintext
from dualmode.backups.interface import Location
from dualmode.backups.locations import open_location, single_file
from dualmode.backups.retention import KeepRule, parse_rule
from dualmode.backups.taking import METRICS_FILE_NAME, BackupResult, Plan, command_line, metrics_text, take
from dualmode.backups.verification import check_name, check_not_truncated, newest_revision_in, verify_backup
from dualmode.client.core.link import finish
from dualmode.client.status import CallError
from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.backup_source import IDENTITY, require_identity
from dualmode.ctl.call import Call
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, UsageError, boolean, duration, path, text
from dualmode.ctl.commands.data_dirs import copy_command
from dualmode.ctl.commands.snapshots import restore_command, restore_snapshot
from dualmode.ctl.errors import CommandError, Exit, bad_arguments
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.output.reply import table
from dualmode.ctl.progress import Progress, print_status
from dualmode.ctl.session import BLOCKING_LINK, Session
from dualmode.ctl.snapshot_save import save
from dualmode.ctl.termination import clean_up_on_signal
from dualmode.errors import DualmodeError, StorageError
from dualmode.runtime.directories import write_durably

#: The delay before a failed backup is retried, unless the next one is due sooner.
_RETRY_SECONDS: Final = 60.0
#: A backup dated further in the future than this does not show that backups are still being taken.
_MAX_CLOCK_SKEW_SECONDS: Final = 3600.0
_STATUS: Final = "/etcdserverpb.Maintenance/Status"


def _location(words: Sequence[str]) -> Location:
    if len(words) != 1:
        raise UsageError("expected one argument: the backup DIRECTORY, or an s3://, gs:// or az:// URL")
    return open_location(words[0])


@clean_up_on_signal()
def _take(call: Call, words: tuple[str, ...], to_command: str, every: float, keep: KeepRule, encrypt_for: str) -> None:
    location = _location(words) if words else None
    directory = location.path if location else None
    if location is None and not to_command:
        raise bad_arguments("no destination for the backup: specify a DIRECTORY or URL, --to-command, or both")
    session = Session(call.options)
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    plan = Plan(location, to_command, keep, encryption.read_recipients(encrypt_for) if encrypt_for else ())
    while True:
        started = time.monotonic()
        pause_seconds = every
        try:
            taken = take(plan, lambda path: _save(session, path), Progress())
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
        write_durably(directory / METRICS_FILE_NAME, metrics_text(taken, time.time()))


def _list(call: Call, words: tuple[str, ...]) -> None:
    location = _location(words)
    backups = list_backups(location)
    if not backups:
        print(f"{location} has no backups.")
        return
    rows = [[backup.name, str(backup.revision), format_size(backup.size_bytes), _age(backup)] for backup in backups]
    print(table(("NAME", "REVISION", "SIZE", "AGE"), rows))


def _age(backup: Backup) -> str:
    return format_duration(max(0, int(time.time() - backup.taken_at)) * SECOND)


@clean_up_on_signal()
def _check(call: Call, words: tuple[str, ...], max_age: float, read_all: bool, identity: Path | None) -> None:
    location = _location(words)
    backups = list_backups(location) if location.path is None or location.path.is_dir() else []
    if not backups:
        raise CommandError(f"{location} has no backups")
    newest = backups[0]
    if time.time() - newest.taken_at > max_age:
        raise CommandError(f"the newest backup is {_age(newest)} old: {newest.name}")
    if newest.taken_at - time.time() > _MAX_CLOCK_SKEW_SECONDS:
        raise CommandError(
            f"{newest.name} is dated ahead of this machine's clock, so its age is unknown. Correct the "
            "clock, or rename the file to the time at which it was taken"
        )
    if read_all and newest.is_encrypted and identity is None:
        raise bad_arguments(f"{newest.name} is encrypted: --read-all needs the secret key file, given with --identity")
    try:
        check_not_truncated(newest)
        if read_all:
            with fetched(newest, identity, progress=Progress()):
                pass
    except DamagedBackupError as error:
        raise CommandError(f"the newest backup is damaged: {error}") from None
    print(f"{newest.name} is {_age(newest)} old")


@clean_up_on_signal()
def _restore(call: Call, words: tuple[str, ...], identity: Path | None, **flags: Any) -> None:
    if len(words) != 1:
        raise UsageError("backup restore takes one argument: a backup directory, URL or file")
    if file := single_file(words[0]):
        _restore_file(call, *file, identity, **flags)
        return
    location = open_location(words[0])
    newest = newest_backup(location)
    try:
        _restore_file(call, location, newest.name, identity, newest, **flags)
    except DamagedBackupError as error:
        older = [backup for backup in list_backups(location) if backup.name != newest.name]
        intact = newest_intact(older, identity, Progress())
        if intact is None:
            raise CommandError(f"{newest} is damaged ({error}), and {location} has no intact backup") from None
        raise CommandError(
            f"{newest} is damaged ({error}). The newest intact backup is {intact}, {_age(intact)} old: "
            "restore all members from that file"
        ) from None


def _restore_file(
    call: Call, location: Location, file_name: str, identity: Path | None, expected: Backup | None = None, **flags: Any
) -> None:
    """Restore one file. If `expected` is given, the contents must match it, and damage raises DamagedBackupError."""
    print_status(f"restoring {location.address_of(file_name)}")
    require_identity(file_name, identity)
    with plaintext(location, file_name, identity, progress=Progress()) as snapshot:
        try:
            if expected is not None:
                check_name(expected, newest_revision_in(snapshot))
            restore_snapshot(call, (str(snapshot),), **flags)
        except StorageError:
            if expected is not None:  # The backup and the data dir fail with the same exception.
                verify_backup(expected, snapshot, Progress())
            raise


BACKUP: Final = Command(
    "backup",
    help="Take, verify, prune and restore backups.",
    commands=[
        Command(
            "take",
            _take,
            "[LOCATION]",
            help="Take a snapshot of a running member, verify it, and store it in LOCATION: a directory, or "
            "an s3://, gs:// or az:// URL.",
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
            "LOCATION",
            help="List the backups in LOCATION.",
        ),
        Command(
            "check",
            _check,
            "LOCATION",
            help="Fail if the newest backup in LOCATION is missing, too old or truncated. Intended for monitoring.",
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
            "LOCATION|FILE",
            help="Create a data dir from the newest backup in LOCATION, or from FILE. Accepts the flags of "
            "`dualmode snapshot restore`.",
            flags=[IDENTITY, *restore_command().flags],
        ),
    ],
)
