"""Decides: what Prometheus is told of backups: the text that its node exporter takes from a file."""

from __future__ import annotations

from dualmode.ctl.backups.taking import Taken

FILE_NAME = "backup.prom"


def metrics_text(taken: Taken, at: float) -> str:
    """An alert goes by the first one: `time() - dualmode_backup_last_success_timestamp_seconds`."""
    rows = (
        ("last_success_timestamp_seconds", "Unix time of the last successful backup.", round(at, 3)),
        ("last_revision", "Revision of the last successful backup.", taken.revision),
        ("last_size_bytes", "Size of the last successful backup.", taken.size_bytes),
        (
            "last_duration_seconds",
            "Time spent taking and verifying the last successful backup.",
            round(taken.took_seconds, 3),
        ),
    )
    return "".join(
        f"# HELP dualmode_backup_{name} {text}\n# TYPE dualmode_backup_{name} gauge\ndualmode_backup_{name} {value}\n"
        for name, text, value in rows
    )
