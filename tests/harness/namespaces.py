"""Running a module in network and mount namespaces of its own."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.processes import environment

UNSHARE = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")


def unshare_command(needs_root: bool = False) -> list[str]:
    """Return the command that creates the namespaces. Skips the test if this machine has none.

    With `needs_root` there is no user namespace, so that processes can change to other users.
    """
    command = [word for word in UNSHARE if not (needs_root and word == "--map-root-user")]
    if not (shutil.which("unshare") and shutil.which("ip")) or subprocess.run([*command, "true"]).returncode:
        pytest.skip("needs `ip`, and permission to create namespaces with `unshare`")
    return command


def run_in_namespaces(
    module: str, *arguments: str, directory: Path, timeout_seconds: float, needs_root: bool = False
) -> str:
    """Run `module` in `directory` under `unshare_command`, and return its output."""
    result = subprocess.run(
        [*unshare_command(needs_root), sys.executable, "-m", module, *arguments],
        cwd=directory,
        env=environment() | {"PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        timeout=timeout_seconds,
    )
    assert result.returncode == 0, f"exit code {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout


def require_own_namespaces() -> None:
    """Exit unless this process was started with `UNSHARE`, and bring up the loopback interface."""
    if os.getpid() != 1 or subprocess.check_output(["ip", "-o", "address"]):
        sys.exit(f"this changes the network and files in /etc, so run it with `{' '.join(UNSHARE)}`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
