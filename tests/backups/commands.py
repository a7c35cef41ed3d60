"""Running the backup commands against an embedded member."""

from __future__ import annotations

from dualmode.main import main


def run_backup(*arguments):
    """Run `dualmode backup` in this process and return its exit code."""
    return main(["backup", *map(str, arguments)], {})
