"""Check that `ctl diagnose` exits with 0 while a site has seen only ordinary work."""

from __future__ import annotations

import asyncio
import json
import subprocess
from typing import Final

from tests.campaigns.comparison.programs import ROOT
from tests.campaigns.comparison.site import Site
from tests.harness.processes import environment

#: These are true when servers and clients share too few cores and one disk, and are then printed but not judged.
_BUSY_MACHINE: Final = frozenset({"overloaded", "slow-disk", "slow-network"})
#: A probe of such a machine can time out once. A finding that clients have caused lasts for at least 30 s.
_ATTEMPTS: Final = 3


async def check_diagnosis(site: Site) -> None:
    """Record a failure if the members are this checkout's, and `diagnose` calls for an operator."""
    if site.program.source != ROOT or site.settings.etcd_members:
        return
    for _ in range(_ATTEMPTS):
        excused = _BUSY_MACHINE if site.may_be_slowed else frozenset()
        alarms = await asyncio.to_thread(_alarms, site)
        site.outcome.notes += [f"diagnose reports {problem}" for problem in alarms]
        if alarms.keys() <= excused:
            return
    site.outcome.check(False, "diagnose raises a false alarm", str(alarms))


def _alarms(site: Site) -> dict[str, str]:
    """Return the evidence for each problem that makes the command fail."""
    cluster, seconds = site.cluster, site.settings.timeout_seconds
    command = [*site.program.command, "ctl", "diagnose", "-w", "json", f"--command-timeout={seconds}s"]
    command = command[len(site.program.wrapper) :]  # The wrapper sets the servers' limits.
    command.append(f"--endpoints={','.join(member.url for member in site.members)}")
    if cluster.tls:
        command += cluster.tls.client_flags()
    if cluster.user:
        command.append(f"--user={cluster.user}")
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=5 * seconds)
    if done.returncode == 0:
        return {}
    findings = json.loads(done.stdout)["findings"] if done.stdout else []
    alarms = {found["problem"]: found["evidence"] for found in findings if found["severity"] != "note"}
    return alarms or {f"exit status {done.returncode}": done.stderr}
