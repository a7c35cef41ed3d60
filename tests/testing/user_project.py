"""Runs pytest on a user's project."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path


def run_pytest(text: str, tmp_path: Path, *options: str) -> str:
    """Run the tests as a separate project and return pytest's output."""
    (tmp_path / "test_it.py").write_text(text)
    is_registered = any(entry.value == "dualmode.testing.plugin" for entry in entry_points(group="pytest11"))
    plugin = () if is_registered else ("-p", "dualmode.testing.plugin")
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-p",
        "no:trio",
        *plugin,
        *options,
        str(tmp_path),
    ]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    return result.stdout + result.stderr
