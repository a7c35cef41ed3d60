"""Does: starts dualmode by forking a process that has everything imported: a tenth of a start's price.

`Forks` is for a suite that starts members by the thousand. Run as a program this file is that process. It reads lines
of JSON: a command to start (its arguments, environment, and file for the log) is answered with a pid, the pid of one
that has ended with its exit code. It ends when nobody asks any more, and what it has started ends with it.
"""

from __future__ import annotations

import gc
import json
import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from tests.interop.processes import Child, environment, start_program


class Forks:
    """Owns the process; a context manager."""

    def __init__(self, environment: dict[str, str]) -> None:
        command = [sys.executable, "-m", "tests.interop.forked"]
        self._parent = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )
        self._one_at_a_time = threading.Lock()

    def start(self, arguments: list[str], log: Path, environment: dict[str, str]) -> ForkedProcess:
        """What `dualmode ARGUMENTS` would start."""
        log.touch()  # it is read from now on, also before the process has begun
        return ForkedProcess(self._ask([arguments, environment, str(log.absolute())]), self._ask)

    def _ask(self, question: Any) -> int:
        assert self._parent.stdin is not None
        assert self._parent.stdout is not None
        with self._one_at_a_time:
            print(json.dumps(question), file=self._parent.stdin, flush=True)
            return int(self._parent.stdout.readline())

    def close(self) -> None:
        assert self._parent.stdin is not None
        self._parent.stdin.close()
        self._parent.wait()

    def __enter__(self) -> Forks:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class ForkedProcess:
    """What a `subprocess.Popen` is asked here, of a child of somebody else."""

    def __init__(self, pid: int, ask: Callable[[int], int]) -> None:
        self.pid = pid
        self._ask = ask
        self._descriptor = os.pidfd_open(pid)
        self._code: int | None = None

    def poll(self) -> int | None:
        """The exit code, or None while it runs; negative: a signal."""
        return self._ended_within(0)

    def wait(self, timeout: float | None = None) -> int:
        code = self._ended_within(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
        return code

    def _ended_within(self, seconds: float | None) -> int | None:
        if self._code is None and select.select([self._descriptor], [], [], seconds)[0]:
            self._code = self._ask(self.pid)
            os.close(self._descriptor)
        return self._code

    def send_signal(self, number: int) -> None:
        if self._code is None:
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(self._descriptor, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


@cache
def _forks() -> Forks:
    """Of a worker of the suite: they end with it."""
    return Forks(environment())


def start_child(command: list[str], log: Path) -> Child:
    """For `ServerProcess`: ours are forked, all else is started."""
    program, arguments = command[:3], command[3:]
    if program == [sys.executable, "-m", "dualmode"] and hasattr(os, "pidfd_open"):
        return _forks().start(arguments, log, environment())
    return start_program(command, log)


def _serve() -> None:
    # The dispatcher imports a mode when it comes to it, which would be in each fork.
    import dualmode.lifecycle
    import dualmode.member.start
    import dualmode.proxy.start
    import dualmode.runtime.log  # noqa: F401

    gc.freeze()  # the collector of a child would copy these pages by looking at them
    running = set()
    for line in sys.stdin:
        question = json.loads(line)
        if isinstance(question, int):
            running.remove(question)
            print(os.waitstatus_to_exitcode(os.waitpid(question, 0)[1]), flush=True)
            continue
        child = os.fork()
        if not child:
            _become(*question)
        running.add(child)
        print(child, flush=True)
    for child in running:
        os.kill(child, signal.SIGKILL)


def _become(arguments: list[str], environment: dict[str, str], log: str) -> None:
    code = 1
    try:
        descriptor = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        for standard, other in enumerate((os.open(os.devnull, os.O_RDONLY), descriptor, descriptor)):
            os.dup2(other, standard)
        os.environ.clear()
        os.environ.update(environment)
        sys.argv[1:] = arguments
        code = _run()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def _run() -> int:
    from dualmode.main import console

    try:
        console()
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(end.code is not None)
    return 0


if __name__ == "__main__":
    _serve()
