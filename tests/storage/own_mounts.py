"""Running a test module in a private mount namespace, where it can mount small in-memory disks."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

_ALONE = ("unshare", "--map-root-user", "--mount")


def run_with_own_mounts(module: str, folder: Path) -> None:
    """Run the module, or skip the test if unprivileged namespaces are not available."""
    if (
        shutil.which(_ALONE[0]) is None
        or subprocess.run([*_ALONE, "true"], check=False, capture_output=True).returncode
    ):
        pytest.skip("this machine gives nobody a disk in memory: it needs `unshare --map-root-user --mount`")
    program = [*_ALONE, sys.executable, "-m", module, folder]
    ended = subprocess.run(program, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr[-5000:]
