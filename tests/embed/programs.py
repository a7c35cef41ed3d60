"""Run a test's program in a separate Python process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


def run_program(
    program: str, directory: Path, *flags: str, python: str = sys.executable, is_silent: bool = True
) -> list[str]:
    """Run `program` and return its output lines. It must succeed and, if `is_silent`, write nothing to stderr."""
    file = directory / "program.py"
    file.write_text(program, encoding="utf-8")
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [python, *flags, str(file)]
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stdout + result.stderr
    assert not (is_silent and result.stderr), result.stderr
    return result.stdout.splitlines()
