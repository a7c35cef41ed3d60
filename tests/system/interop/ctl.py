"""Run one etcdctl command against several servers and normalise the outputs for comparison.

One of the servers is etcd. Its output is the expected result, so no expected text is stored here.
"""

from __future__ import annotations

import io
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from unittest import mock

from dualmode.main import main
from tests.harness.grpc_client import Client, connect, reset_servers
from tests.harness.processes import environment
from tests.harness.servers import DEBIAN_ETCDCTL, Server

#: Thousands of etcdctl processes run. Disabling Go's garbage collector and threads saves a fifth of their time.
_ENVIRONMENT: Final = {"ETCDCTL_API": "3", "GOGC": "off", "GOMAXPROCS": "1"}
COMMAND_TIMEOUT_SECONDS: Final = 20.0
WATCH_TIMEOUT_SECONDS: Final = 10.0

#: Values that differ between two correct servers, and their placeholders.
_SERVER_SPECIFIC: Final = (
    (re.compile(r"https?://127\.0\.0\.1:\d+"), "<url>"),
    (re.compile(r"127\.0\.0\.1:\d+"), "<url>"),
    (re.compile(r'("(?:raft_term|raftTerm|dbSize|dbSizeInUse|raftIndex|raftAppliedIndex)":)\d+'), r"\1<n>"),
    (re.compile(r'("(?:RaftTerm|DBSize|DBSizeInUse|RaftIndex|RaftAppliedIndex)" : )\d+'), r"\1<n>"),
    (re.compile(r'("ID" : )\d{12,}'), r"\1<id>"),
    (re.compile(r'("(?:ID|id)":)\d{12,}'), r"\1<lease>"),
    (re.compile(r"\b3\.\d\.\d+\b"), "<version>"),
    (re.compile(r"\d+(?:\.\d+)? [kM]?B\b"), "<size>"),
    (re.compile(r"(<size>.*?(?:true|false), (?:true|false)), \d+, \d+, \d+"), r"\1, <term>, <index>, <index>"),
    (re.compile(r"(<size> \|\s+(?:true|false) \|\s+(?:true|false)) \|\s+\d+ \|\s+\d+ \|\s+\d+"), r"\1 | <raft>"),
    (re.compile(r"\d+(?:\.\d+)?(?:ms|µs|s)(?=[\s,\"|]|$)(?<!\))"), "<time>"),
    (re.compile(r"remaining\(\d+s\)"), "remaining(<time>)"),
    (re.compile(r'("ttl":)\d+(?=,"granted-ttl")'), r"\1<time>"),
    (re.compile(r" {2,}"), " "),
    (re.compile(r"-{2,}"), "--"),
)
#: The client's own log lines on stderr, which contain timestamps, addresses and retries.
_CLIENT_LOG: Final = re.compile(r'^(?:\{"level":|\d{4}[/-]\d\d[/-]\d\d).*\n?', re.MULTILINE)
#: etcd lists the keys of a lease in the random order of a Go map.
_KEYS_OF_LEASE: Final = re.compile(r'(attached keys\(\[|"granted-ttl":\d+,"keys":\[)(.*?)\]')
_GRANTED: Final = re.compile(r"lease ([0-9a-f]+) granted")


@dataclass(frozen=True, slots=True)
class Output:
    """The exit code and the normalised standard output and error of a command."""

    code: int
    out: str
    error: str


@dataclass
class CtlRunner:
    """One server and the etcdctl that calls it. `leases` collects the IDs of granted leases, in order."""

    program: Path
    server: Server
    client: Client
    name: str = ""
    base_revision: int = 0
    leases: list[str] = field(default_factory=list)
    ids: tuple[int, int] = (0, 0)

    def command(self, step: str) -> list[str]:
        """Return the command line for the etcdctl arguments in `step`."""
        flags = [f"--endpoints={self.server.url}", *(self.server.tls.client_flags() if self.server.tls else ())]
        return [str(self.program), *flags, *shlex.split(self.expand(step))]

    def expand(self, text: str) -> str:
        """Replace `{rN}` with the test's initial revision plus N, and `{leaseN}` with the ID of the Nth lease."""
        names = {f"r{number}": str(self.base_revision + number) for number in range(30)}
        names |= {f"lease{number}": lease for number, lease in enumerate(self.leases)}
        return re.sub(r"\{(\w+)\}", lambda match: names.get(match[1], "<none>"), text)

    def start(self, step: str) -> subprocess.Popen[str]:
        """Start a command with pipes for its standard streams."""
        return subprocess.Popen(
            self.command(step),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="backslashreplace",
            env=environment() | _ENVIRONMENT,
        )

    def begin(self, step: str, stdin: str | None = None) -> Callable[[], Output]:
        """Start a command and return a function that waits for its output."""
        child = self.start(step)
        return lambda: self.finish(child, stdin)

    def finish(self, child: subprocess.Popen[str], stdin: str | None) -> Output:
        """Send `stdin` to a started command and wait for its output."""
        try:
            out, error = child.communicate(None if stdin is None else self.expand(stdin), COMMAND_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            child.kill()
            out, error = child.communicate()
            error += "\nthe command did not exit in time"
        return Output(child.returncode, self.normalised(out), self.normalised(_CLIENT_LOG.sub("", error)))

    def normalised(self, text: str) -> str:
        """Replace IDs, sizes, times and addresses with placeholders."""
        self.leases.extend(lease for lease in _GRANTED.findall(text) if lease not in self.leases)
        for number, lease in enumerate(self.leases):
            text = text.replace(lease, f"<lease{number}>").replace(str(int(lease, 16)), f"<lease{number}>")
        for name, number in zip(("<member>", "<cluster>"), self.ids, strict=True):
            text = text.replace(f"{number:x}", name).replace(str(number), name)
        for pattern, replacement in _SERVER_SPECIFIC:
            text = pattern.sub(replacement, text)
        return _KEYS_OF_LEASE.sub(lambda match: f"{match[1]}{sorted(re.split('[ ,]', match[2]))}]", text)


class InProcessRunner(CtlRunner):
    """`dualmode ctl` run inside the test process, because starting Python for each command would take minutes.

    Commands that run until they are interrupted still start `program`.
    """

    def begin(self, step: str, stdin: str | None = None) -> Callable[[], Output]:
        """Return a function that runs the command. The other servers' commands run in the background meanwhile."""
        return lambda: self.run(step, stdin)

    def run(self, step: str, stdin: str | None = None) -> Output:
        input_stream = io.TextIOWrapper(io.BytesIO(self.expand(stdin or "").encode()))
        out, error = io.TextIOWrapper(io.BytesIO()), io.TextIOWrapper(io.BytesIO())
        with mock.patch.multiple(sys, stdin=input_stream, stdout=out, stderr=error):
            code = main(["ctl", "--print-as=3.5", *self.command(step)[1:]], {})
        return Output(code, self.normalised(_text(out)), self.normalised(_text(error)))


def _text(stream: io.TextIOWrapper) -> str:
    """Return the output with universal newlines, as `subprocess` does.

    Protobuf output can contain a carriage return.
    """
    stream.flush()
    assert isinstance(stream.buffer, io.BytesIO)
    text = stream.buffer.getvalue().decode(errors="backslashreplace")
    return text.replace("\r\n", "\n").replace("\r", "\n")


class ServerGroup:
    """The servers whose outputs are compared, etcd first. `reset` empties them and aligns their revisions."""

    def __init__(self, *runners: CtlRunner) -> None:
        self.runners = runners

    def reset(self) -> None:
        revision = reset_servers(*(runner.client for runner in self.runners))
        for runner in self.runners:
            runner.base_revision = revision
            runner.leases.clear()
            header = runner.client.Range(key=b"x").header
            runner.ids = header.member_id, header.cluster_id

    def close(self) -> None:
        for runner in self.runners:
            runner.client.close()

    @property
    def is_etcdctl_3_4(self) -> bool:
        """Whether the etcdctl in use is version 3.4."""
        return self.runners[0].program == DEBIAN_ETCDCTL

    def run(self, step: str, stdin: str | None = None) -> tuple[Output, ...]:
        """Run a command against all servers concurrently and return the outputs, etcd's first.

        etcd 3.5.1 occasionally fails to respond to a membership change that it refuses. The command is then repeated.
        """
        for _ in range(3):
            waiters = [runner.begin(step, stdin) for runner in self.runners]
            outputs = tuple(wait() for wait in waiters)
            if not (step.startswith("member") and "context deadline exceeded" in outputs[0].error):
                break
        return outputs

    def watch(self, step: str, steps: Sequence[str], lines: int, stdin: str = "") -> tuple[str, ...]:
        """Start a long-running command, run `steps`, and return the command's first `lines` lines for each server.

        There is no way to tell when the command starts to listen, so watches must name a revision ("--rev={r1}").
        """
        children = [(runner, runner.start(step)) for runner in self.runners]
        for runner, child in children:
            assert child.stdin is not None
            child.stdin.write(runner.expand(stdin))
            child.stdin.flush()
        for command in steps:
            self.run(command)
        return tuple(self._take_lines(runner, child, lines) for runner, child in children)

    @staticmethod
    def _take_lines(runner: CtlRunner, child: subprocess.Popen[str], lines: int) -> str:
        received: list[str] = []
        timer = threading.Timer(WATCH_TIMEOUT_SECONDS, child.kill)
        timer.start()
        assert child.stdout is not None
        for line in child.stdout:
            received.append(line)
            if len(received) == lines:
                break
        timer.cancel()
        child.send_signal(signal.SIGINT)
        child.communicate(timeout=COMMAND_TIMEOUT_SECONDS)
        return runner.normalised("".join(received))


def server_group_of(program: Path, **servers: Server) -> ServerGroup:
    """Return a group of the named servers, all called through `program`."""
    return ServerGroup(*(CtlRunner(program, server, connect(server), name) for name, server in servers.items()))
