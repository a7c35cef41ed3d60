"""Running a module in network and mount namespaces of its own."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.processes import environment

UNSHARE = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")


def run_in_namespaces(module: str, *arguments: str, directory: Path, timeout_seconds: float) -> str:
    """Run `module` in `directory` and return its output. Skips the test if this machine has no namespaces."""
    if not (shutil.which("unshare") and shutil.which("ip")) or subprocess.run([*UNSHARE, "true"]).returncode:
        pytest.skip("needs `ip`, and permission to create namespaces with `unshare`")
    result = subprocess.run(
        [*UNSHARE, sys.executable, "-m", module, *arguments],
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
