"""Start dualmode through its fork server, which is ten times faster than starting an interpreter."""

import signal
import subprocess
import sys

from dualmode.embed.launcher import Launcher
from tests.harness.processes import environment, start_program

_LAUNCHER = Launcher(["member", "proxy"])


class ForkedProcess:
    """`dualmode ARGUMENTS` with its output appended to `log_path`, behind the interface of `subprocess.Popen`."""

    def __init__(self, arguments, log_path):
        with log_path.open("ab") as log:
            self._process = _LAUNCHER.fork(arguments, environment(), log.fileno())
        self.pid = self._process.pid
        self.send_signal = self._process.send_signal

    def poll(self):
        return self._process.exit_code if self._process.wait(0) else None

    def wait(self, timeout=None):
        if not self._process.wait(timeout):
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
        return self._process.exit_code

    def kill(self):
        self.send_signal(signal.SIGKILL)


def start_child(command, log_path):
    """Start a child of `ServerProcess`: fork it if it is dualmode, otherwise run the command."""
    if command[:3] == [sys.executable, "-m", "dualmode"]:
        return ForkedProcess(command[3:], log_path)
    return start_program(command, log_path)
