"""Runs the continuous backup job as a process, and waits for its progress."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

from dualmode.backups.locations.addresses import open_location
from dualmode.backups.restoring.past import Past
from dualmode.embed.member import wait_until
from dualmode.errors import DualmodeError


@contextmanager
def running_job(location, url, *flags, limits=None):
    """Run the job. `limits` has other values for constants, by their module and name."""
    changes = "".join(
        f"import {module} as m; m.{name}; m.{name} = {value}; " for (module, name), value in (limits or {}).items()
    )
    program = f"{changes}from dualmode.main import console; console()"
    command = [sys.executable, "-c", program, "backup", "take", str(location), "--endpoints", url]
    with subprocess.Popen([*command, "--continuous", "--upload-every=200ms", *map(str, flags)]) as job:
        try:
            wait_for_revision(location, 1)
            yield job
        finally:
            job.kill()


def wait_for_revision(location, revision):
    def is_stored():
        try:
            chains = Past(open_location(str(location)), None).chains
        except DualmodeError:
            return False
        return any(chain.base and chain.until and chain.reach >= revision for chain in chains)

    wait_until(is_stored, 90, f"revision {revision} is stored")
