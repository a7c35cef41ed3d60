"""Run shell scripts in a temporary directory, with `etcdctl` and `etcdutl` resolving to dualmode."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import dualmode

#: The time limit of a script, generous enough for a busy machine.
SCRIPT_TIMEOUT_SECONDS = 60.0


class Shell:
    """bash with an etcdctl that connects to one member. As a context manager, it kills remaining scripts on exit."""

    def __init__(self, directory: Path, url: str) -> None:
        self.directory = directory
        self._started: list[subprocess.Popen[str]] = []
        programs = directory / "bin"
        programs.mkdir(parents=True)
        for name in ("etcdctl", "etcdutl"):
            program = programs / name
            program.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
            program.chmod(0o755)
        self.environment = os.environ | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "PYTHONPATH": str(Path(dualmode.__file__).parents[1]),
            "ETCDCTL_API": "3",
            "ETCDCTL_ENDPOINTS": url,
        }
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)  # compiling modules would double a command's run time

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start `script` in its own process group, so that it can be signalled as from a terminal."""
        child = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            env=self.environment,
            cwd=self.directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._started.append(child)
        return child

    def __enter__(self) -> Shell:
        return self

    def __exit__(self, *_: object) -> None:
        for child in self._started:
            if child.returncode is None:  # the PID of a reaped child may have been reused
                os.killpg(child.pid, signal.SIGKILL)
                child.wait()
            for stream in (child.stdin, child.stdout, child.stderr):
                assert stream is not None
                with suppress(BrokenPipeError):
                    stream.close()

    def run(self, script: str) -> str:
        """Run `script`, assert that it succeeds, and return its output."""
        child = self.start(script)
        out, error = child.communicate(timeout=SCRIPT_TIMEOUT_SECONDS)
        assert child.returncode == 0, error
        return out
