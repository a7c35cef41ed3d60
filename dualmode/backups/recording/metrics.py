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
PREFIX: Final = "dualmode_backup_"
#: The description of each gauge, by its name after `PREFIX`.
GAUGES: Final = {
    "last_success_timestamp_seconds": "Unix time of the last successful backup.",
    "last_revision": "Revision of the last successful backup.",
    "last_size_bytes": "Size of the last successful backup.",
    "last_duration_seconds": "Time spent taking and verifying the last successful backup.",
    _FAILED: "Whether the last run failed or needs an operator.",
    "changes_timestamp_seconds": "Unix time up to which the continuous backup has stored every write, or NaN.",
}


def _gauge(name: str, value: float | str) -> str:
    return f"# HELP {PREFIX}{name} {GAUGES[name]}\n# TYPE {PREFIX}{name} gauge\n{PREFIX}{name} {value}\n"


def metrics_text(taken: BackupResult, at: float) -> str:
    """Return the metrics of a backup that succeeded at the Unix time `at`."""
    return (
        _gauge("last_success_timestamp_seconds", round(at, 3))
        + _gauge("last_revision", taken.revision)
        + _gauge("last_size_bytes", taken.size_bytes)
        + _gauge("last_duration_seconds", round(taken.took_seconds, 3))
        + _gauge(_FAILED, int(bool(taken.pruning_error)))
    )


def run_text(previous: str, taken: BackupResult | None, at: float) -> str:
    """Return the metrics that replace `previous` after a run, which stored nothing if `taken` is None.

    After a failure the metrics of the last success stay, so that an alert on its age fires.
    """
    if taken is not None and not taken.problems:
        return metrics_text(taken, at)
    return "".join(line for line in previous.splitlines(keepends=True) if _FAILED not in line) + _gauge(_FAILED, 1)


def write_metrics(directory: Path, taken: BackupResult | None, at: float) -> None:
    """Report a run in `directory`, as `run_text` does. Raises OSError."""
    path = directory / _FILE_NAME
    previous = path.read_text(encoding="ascii", errors="ignore") if path.exists() else ""
    _replace(path, run_text(previous, taken, at))


def changes_text(until: float | None) -> str:
    """Return the metric which says that every write up to the Unix time `until` is stored. None means unknown."""
    return _gauge("changes_timestamp_seconds", "NaN" if until is None else until)


def write_changes_metric(directory: Path, until: float) -> None:
    """Report the progress of a continuous backup. Raises OSError."""
    _replace(directory / CHANGES_FILE_NAME, changes_text(until))


def _replace(path: Path, text: str) -> None:
    with scratch_in(path.parent) as scratch:  # Other jobs may write too.
        write_durably(staged := Path(scratch, path.name), text, _MODE)
        staged.replace(path)
