"""Child processes that serve on loopback: starting them, waiting for them, logging their output and stopping them.

The command lines are in `servers.py`.
"""

from __future__ import annotations

import atexit
import http.client
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

READY_TIMEOUT_SECONDS = 30.0
STOP_TIMEOUT_SECONDS = 15.0
#: Below Linux's ephemeral range (32768 and up), so that no outgoing connection takes a port before its server binds it.
PORTS = range(12_000, 32_000)
#: The number of reserved ports: more than any test needs, and well below the limit of open files.
HELD_PORTS = 256
LOG_TAIL_CHARACTERS = 1500

Probe = Callable[[], bool]


class Child(Protocol):
    """The part of `subprocess.Popen` that `ServerProcess` uses."""

    @property
    def pid(self) -> int: ...
    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, number: int, /) -> None: ...
    def kill(self) -> None: ...


def start_program(command: list[str], log_path: Path) -> Child:
    """Run `command` with its output appended to `log_path`."""
    with log_path.open("ab") as log:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, env=environment()
        )


#: The sockets that reserve the ports returned by `free_port`.
_HELD: deque[socket.socket] = deque()

#: The running servers, whose logs `failure_logs.py` shows.
RUNNING: set[ServerProcess] = set()


class ServerFailedError(Exception):
    """A server exited or was not ready in time. The message includes its command line and the end of its log."""


def free_port() -> int:
    """Return a loopback port that no process listens on or has reserved.

    A socket stays bound to the port, so that no other test gets it before the server listens. The server can bind it
    too, because both sockets have SO_REUSEADDR and only one listens. Later calls bind without that option and are
    refused.
    """
    rng = random.SystemRandom()
    while True:
        if reserve_port(port := rng.choice(PORTS)):
            return port


def reserve_port(port: int) -> bool:
    """Keep `free_port` from returning `port`, and return whether it was free."""
    holder = socket.socket()
    try:
        holder.bind(("127.0.0.1", port))
    except OSError:
        holder.close()
        return False
    if sys.platform != "linux":  # other systems would refuse the server's bind too
        holder.close()
        return True
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    _HELD.append(holder)
    if len(_HELD) > HELD_PORTS:
        _HELD.popleft().close()
    return True


def is_listening(port: int) -> bool:
    """Return whether `port` accepts connections on loopback."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_http_ok(host: str, port: int, path: str, context: ssl.SSLContext | None = None) -> bool:
    """Return whether a GET request for `path` gets status 200."""
    connection: http.client.HTTPConnection
    if context is None:
        connection = http.client.HTTPConnection(host, port, timeout=2.0)
    else:
        connection = http.client.HTTPSConnection(host, port, timeout=2.0, context=context)
    try:
        connection.request("GET", path)
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


class ServerProcess:
    """A child process that runs `command`, logs to a file in `directory`, and serves once `is_ready` returns True.

    As a context manager, it starts the child and stops it on exit.
    """

    #: The suite replaces this with a faster way to start dualmode; see `tests/conftest.py`.
    start_child: Callable[[list[str], Path], Child] = staticmethod(start_program)

    def __init__(self, name: str, command: list[str], directory: Path, is_ready: Probe) -> None:
        self.name = name
        self.command = command
        self.log_path = directory / f"{name}.log"
        self._is_ready = is_ready
        self._child: Child | None = None
        self._log_offset = 0

    @property
    def pid(self) -> int:
        assert self._child is not None, f"{self.name} was not started"
        return self._child.pid

    def start(self) -> None:
        """Start the server and wait until it is ready. Raises `ServerFailedError`."""
        self.launch()
        self.wait_ready()

    def launch(self) -> None:
        """Start the server without waiting for it."""
        assert self._child is None, f"{self.name} is already running"
        self._log_offset = self.log_path.stat().st_size if self.log_path.exists() else 0
        self._child = self.start_child(self.command, self.log_path)
        atexit.register(self.kill)
        RUNNING.add(self)

    def wait_ready(self, timeout_seconds: float | None = None) -> None:
        """Wait until the server is ready. Raises `ServerFailedError` if it exits or takes too long."""
        timeout_seconds = timeout_seconds or READY_TIMEOUT_SECONDS
        deadline = time.monotonic() + timeout_seconds
        while not self._is_ready():
            assert self._child is not None
            code = self._child.poll()
            if code is not None:
                self._forget()
                raise ServerFailedError(f"{self.name} exited with status {code} before it was ready\n{self.describe()}")
            if time.monotonic() > deadline:
                self.kill()
                raise ServerFailedError(f"{self.name} was not ready within {timeout_seconds} s\n{self.describe()}")
            time.sleep(0.02)

    @property
    def is_alive(self) -> bool:
        """Whether the process was started and has not exited."""
        return self._child is not None and self._child.poll() is None

    def wait_for_exit(self, timeout_seconds: float = READY_TIMEOUT_SECONDS) -> int:
        """Wait until the process exits without being stopped, and return its exit code."""
        assert self._child is not None, f"{self.name} was not started"
        code = self._child.wait(timeout_seconds)
        self._forget()
        return code

    def stop(self) -> int | None:
        """Send SIGTERM, and SIGKILL if the process does not exit in time.

        Return the exit code, negative for a signal.
        """
        return self._terminate(signal.SIGTERM)

    def kill(self) -> int | None:
        """Send SIGKILL to simulate a crash, and return the exit code."""
        return self._terminate(signal.SIGKILL)

    def _terminate(self, signal_number: signal.Signals) -> int | None:
        if self._child is None:
            return None
        child = self._child
        child.send_signal(signal_number)
        try:
            code = child.wait(STOP_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            child.kill()
            code = child.wait()
        self._forget()
        return code

    def _forget(self) -> None:
        self._child = None
        atexit.unregister(self.kill)
        RUNNING.discard(self)

    def describe(self) -> str:
        """Return the command line and the end of the log, for a failure message."""
        return f"command: {' '.join(self.command)}\nlog: ...{self.log_tail()}"

    def log_since_launch(self) -> str:
        """Return what the process has logged since it was last started."""
        with self.log_path.open("rb") as log:
            log.seek(self._log_offset)
            return log.read().decode(errors="replace")

    def log_entries(self) -> list[dict[str, Any]]:
        """Return the complete JSON lines of the log, parsed."""
        return [json.loads(line) for line in self.log_path.read_text().split("\n")[:-1] if line.startswith("{")]

    def log_tail(self) -> str:
        """Return the end of the log."""
        text = self.log_path.read_text(errors="replace") if self.log_path.exists() else ""
        return text[-LOG_TAIL_CHARACTERS:]

    def __enter__(self) -> ServerProcess:
        if self._child is None:
            self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def environment() -> dict[str, str]:
    """Return the environment for child processes.

    It omits etcd's and dualmode's variables, so that a developer's ETCD_NAME cannot change a test. It also omits
    PYTHONDONTWRITEBYTECODE, which containers often set, so that modules are not compiled again at each of hundreds of
    starts.
    """
    omitted = ("ETCD_", "ETCDCTL_", "DUALMODE_", "PYTHONDONTWRITEBYTECODE")
    return {name: value for name, value in os.environ.items() if not name.startswith(omitted)}
