"""Running a test module in a private mount namespace, where it can mount small in-memory disks."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

_UNSHARE = ("unshare", "--map-root-user", "--mount")


def run_with_own_mounts(module: str, directory: Path, *arguments: str) -> None:
    """Run the module, or skip the test if unprivileged namespaces are not available."""
    if (
        shutil.which(_UNSHARE[0]) is None
        or subprocess.run([*_UNSHARE, "true"], check=False, capture_output=True).returncode
    ):
        pytest.skip("mounting an in-memory disk needs `unshare --map-root-user --mount`")
    command = [*_UNSHARE, sys.executable, "-m", module, directory, *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr[-5000:]
