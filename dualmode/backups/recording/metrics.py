"""A job's metrics, and their files for the textfile collector of Prometheus' node exporter."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.backups.locations.scratch import scratch_in
from dualmode.backups.recording.full_backup import BackupResult
from dualmode.runtime.directories import write_durably

_FILE_NAME: Final = "backup.prom"
#: A continuous backup writes this one far more often, from another thread.
CHANGES_FILE_NAME: Final = "backup-changes.prom"
#: The exporter runs as another user, and the file holds nothing secret.
_MODE: Final = 0o644
_FAILED: Final = "last_run_failed"


def _gauge(name: str, text: str, value: float) -> str:
    return (
        f"# HELP dualmode_backup_{name} {text}\n# TYPE dualmode_backup_{name} gauge\ndualmode_backup_{name} {value}\n"
    )


def _failure(has_failed: bool) -> str:
    return _gauge(_FAILED, "Whether the last run failed or needs an operator.", int(has_failed))


def metrics_text(taken: BackupResult, at: float) -> str:
    """Return the metrics of a backup that succeeded at the Unix time `at`."""
    seconds = round(taken.took_seconds, 3)
    return (
        _gauge("last_success_timestamp_seconds", "Unix time of the last successful backup.", round(at, 3))
        + _gauge("last_revision", "Revision of the last successful backup.", taken.revision)
        + _gauge("last_size_bytes", "Size of the last successful backup.", taken.size_bytes)
        + _gauge("last_duration_seconds", "Time spent taking and verifying the last successful backup.", seconds)
        + _failure(bool(taken.pruning_error))
    )


def run_text(previous: str, taken: BackupResult | None, at: float) -> str:
    """Return the metrics that replace `previous` after a run, which stored nothing if `taken` is None.

    After a failure the metrics of the last success stay, so that an alert on its age fires.
    """
    if taken is not None and not taken.problems:
        return metrics_text(taken, at)
    return "".join(line for line in previous.splitlines(keepends=True) if _FAILED not in line) + _failure(True)


def write_metrics(directory: Path, taken: BackupResult | None, at: float) -> None:
    """Report a run in `directory`, as `run_text` does. Raises OSError."""
    path = directory / _FILE_NAME
    previous = path.read_text(encoding="ascii", errors="ignore") if path.exists() else ""
    _replace(path, run_text(previous, taken, at))


def changes_text(until: float) -> str:
    """Return the metric which says that every write up to the Unix time `until` is stored."""
    text = "Unix time up to which the continuous backup has stored every write."
    return _gauge("changes_timestamp_seconds", text, until)


def write_changes_metric(directory: Path, until: float) -> None:
    """Report the progress of a continuous backup. Raises OSError."""
    _replace(directory / CHANGES_FILE_NAME, changes_text(until))


def _replace(path: Path, text: str) -> None:
    with scratch_in(path.parent) as scratch:  # Other jobs may write too.
        write_durably(staged := Path(scratch, path.name), text, _MODE)
        staged.replace(path)
