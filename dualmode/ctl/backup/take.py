"""The command `backup take`, which runs once, on a schedule, or continuously."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from dualmode.backups.format import encryption
from dualmode.backups.format.listing import read_listing
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.planning.history_reports import describe_unencrypted
from dualmode.backups.planning.retention import KeepRule, parse_rule
from dualmode.backups.recording.continuous import ContinuousBackup
from dualmode.backups.recording.full_backup import BackupPlan, BackupResult, command_line, take
from dualmode.backups.recording.metrics import CHANGES_FILE_NAME, write_metrics
from dualmode.backups.recording.source import Source
from dualmode.backups.recording.status import JobStatus, RunProgress
from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.backup.snapshot_save import save
from dualmode.ctl.backup.source import only_argument, reserve_flag
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, duration, period, text
from dualmode.ctl.errors import CommandError, Exit, bad_arguments
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.invocation.session import Session
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.ctl.terminal.termination import clean_up_on_signal
from dualmode.ctl.tls.own_certificates import OwnCertificates
from dualmode.errors import DualmodeError
from dualmode.runtime import log_backlog
from dualmode.status.metrics import ProcessPage
from dualmode.urls import Url, parse_url

#: The delay before a failed backup is retried, unless the next one is due sooner.
_RETRY_SECONDS: Final = 60.0
_CONTINUOUS_EVERY_SECONDS: Final = 3600.0
_UPLOAD_SECONDS: Final = 10.0
_KEEP_CHANGES_SECONDS: Final = 24 * 3600.0


@clean_up_on_signal()
def _take(
    call: Call,
    words: tuple[str, ...],
    to_command: str,
    every: float,
    keep: KeepRule,
    encrypt_for: str,
    continuous: bool,
    upload_every: float,
    keep_changes: float,
    reserve_bytes: int | None,
    listen_metrics_urls: Sequence[Url],
) -> None:
    location = open_location(only_argument(words), reserve_bytes) if words else None
    directory = location.path if location else None
    if location is None and not to_command:
        raise bad_arguments("no destination for the backup: specify a DIRECTORY or URL, --to-command, or both")
    if location is None and (continuous or keep_changes):
        raise bad_arguments("--continuous and --keep-changes need a DIRECTORY or URL")
    if upload_every and not continuous:
        raise bad_arguments("--upload-every needs --continuous")
    if min(upload_every, keep_changes) < 0:
        raise bad_arguments("--upload-every and --keep-changes must be positive")
    if listen_metrics_urls and not (every or continuous):
        raise bad_arguments("--listen-metrics-urls needs --every or --continuous")
    every = every or (_CONTINUOUS_EVERY_SECONDS if continuous else 0.0)
    keep_changes = keep_changes or (math.inf if keep.keeps_all else _KEEP_CHANGES_SECONDS)
    session = Session(call.options)
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    recipients = encryption.read_recipients(encrypt_for) if encrypt_for else ()
    plan = BackupPlan(location, to_command, keep, recipients, keep_changes, reserve_bytes)
    logged = RunProgress(_log)
    progress = ProgressPrinter() if not every and sys.stderr.isatty() else logged
    download = partial(save, session.options, progress=progress)
    source = Source([session.url_of(one) for one in session.endpoints], session.cluster, download, reserve_bytes)
    take_one = partial(take, plan, source.save, progress)
    certificates = OwnCertificates(session)
    certificates.warn(_log)
    if not every:
        _warn_of_unencrypted(plan)
        if problem := _report(_attempt(take_one, directory), directory):
            raise problem
        return
    from dualmode.backups.recording.status_server import publishing  # Other commands need no HTTP server.

    with ExitStack() as stack:
        stack.enter_context(log_backlog.for_standard_streams())
        wait, job = _sleep_until, None
        if continuous:
            job = stack.enter_context(closing(ContinuousBackup(source, plan, upload_every or _UPLOAD_SECONDS, _log)))
            take_one, wait = partial(job.take, progress), job.wait
        elif directory is not None:
            with suppress(OSError):  # After continuous backup is turned off, its metric would raise the alert for ever.
                (directory / CHANGES_FILE_NAME).unlink()
        process = ProcessPage()
        status = JobStatus(every, _log, job.lag if job else None, lambda: certificates.metrics() + process.render())
        stack.enter_context(publishing(status, listen_metrics_urls))
        _warn_of_unencrypted(plan)
        if job:
            job.read_lag()
        # After a boot, the members may start later than this job. That is no failure, and the first run reports others.
        with suppress(DualmodeError, OSError):
            source.wait_for_quorum(min(every, _RETRY_SECONDS), _log)
        while True:
            started = time.monotonic()
            certificates.warn(_log)
            logged.begin()
            is_stored = _take_scheduled(take_one, directory, status)
            wait(started + (every if is_stored else min(every, _RETRY_SECONDS)))


def _log(line: str) -> None:
    with suppress(OSError):  # The log may be on the disk that is full.
        print_status(line)


def _warn_of_unencrypted(plan: BackupPlan) -> None:
    if plan.recipients and plan.location:
        with suppress(DualmodeError):  # The backup reports the error.
            if warning := describe_unencrypted(read_listing(plan.location, plan.location.sizes())):
                _log(warning)


def _sleep_until(deadline: float) -> None:
    time.sleep(max(0.0, deadline - time.monotonic()))


def _metrics_urls(given: str) -> list[Url]:
    urls = [parse_url(part) for part in given.split(",") if part.strip()]
    if any(url.scheme != "http" for url in urls):
        raise ValueError("a backup job listens only on http:// URLs")
    return urls


def _attempt(take_one: Callable[[], BackupResult], directory: Path | None) -> BackupResult:
    """Return `take_one()`, and record its failure in the metrics file."""
    try:
        return take_one()
    except Exception:
        with suppress(OSError):
            _write_metrics(None, directory)
        raise


def _take_scheduled(take_one: Callable[[], BackupResult], directory: Path | None, status: JobStatus) -> bool:
    """Take and report one backup, and return whether it was stored."""
    try:
        taken = _attempt(take_one, directory)
    except Exception as error:  # A scheduled job must outlive any failure of one run.
        cause = error if isinstance(error, DualmodeError | OSError) else repr(error)
        problem = f"the backup failed and will be retried: {cause}"
        status.note_run(None, problem)
        _log(problem)
        return False
    problem = str(_report(taken, directory) or "")
    status.note_run(taken, problem)
    if problem:
        _log(problem)
    return True


def _report(taken: BackupResult, directory: Path | None) -> CommandError | None:
    """Write the metrics file and print the result. Return what else went wrong; the backup itself is stored."""
    problems, code = list(taken.problems), Exit.ERROR
    if taken.pruning_error:
        problems.append(f"an older backup could not be deleted: {taken.pruning_error}")
    for report, target in ((_write_metrics, f"the metrics file in {directory}"), (_print_taken, "standard output")):
        try:
            report(taken, directory)
        except OSError as error:
            problems.append(f"its result could not be written: {target}: {error}")
            code = Exit.IO
    return CommandError(f"the backup was taken, but {'; '.join(problems)}", code) if problems else None


def _print_taken(taken: BackupResult, directory: Path | None) -> None:
    took = format_duration(round(taken.took_seconds * 100) * SECOND // 100)
    print(f"{taken.name}: revision {taken.revision}, {format_size(taken.size_bytes)}, verified, in {took}", flush=True)


def _write_metrics(taken: BackupResult | None, directory: Path | None) -> None:
    if directory is not None:
        write_metrics(directory, taken, time.time())


TAKE: Final = Command(
    "take",
    _take,
    "[LOCATION]",
    roles=["output"],
    help="Take a snapshot of a running member, verify it, and store it in LOCATION: a directory, or "
    "an s3://, gs:// or az:// URL.",
    flags=[
        period("every", "Keep running and take a backup at this interval, such as 1h."),
        Flag(
            "keep",
            parse_rule,
            parse_rule(""),
            "Keep one backup for each of the last N hours, days and weeks, such as 24h,7d,4w, and a few recent ones.",
        ),
        text(
            "encrypt-for",
            "Encrypt for this age public key, or for every key in this file. Repeatable.",
            is_list=True,
        ),
        Flag("to-command", command_line, "", "Run this command with each backup on its standard input."),
        boolean("continuous", "Keep running, and also store every change between the backups. Implies --every 1h."),
        duration("upload-every", "With --continuous, store the changes at this interval (default 10s)."),
        period("keep-changes", "Keep changes and their backups this long (default 24h with --keep, else for ever)."),
        reserve_flag("1 GiB, or a fifth of a small disk"),
        Flag(
            "listen-metrics-urls",
            _metrics_urls,
            (),
            "With --every or --continuous, serve /readyz, /livez and /metrics at these http:// URLs.",
        ),
    ],
)
