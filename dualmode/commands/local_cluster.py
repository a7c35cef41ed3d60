"""`dualmode cluster`, which runs three members with mutual TLS and authentication on this machine.

The members follow exported variables such as ETCD_LOG_LEVEL, except those that `_DECIDED_OPTIONS` matches.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from dualmode.config.options import OPTIONS
from dualmode.errors import StartError
from dualmode.runtime import platform

#: -P keeps the files of the working directory from replacing modules.
_DUALMODE: Final = (sys.executable, "-P", "-m", "dualmode")
_HOST: Final = "127.0.0.1"
_SIZE: Final = 3
_START_TIMEOUT_SECONDS: Final = 120
_STOP_TIMEOUT_SECONDS: Final = 30
_POLL_SECONDS: Final = 0.5
_SHOWN_LOG_LINES: Final = 3

#: The options that say who a member is, where it listens, how it finds its cluster and which certificates it has. This
#: command decides all that, so an exported variable for one of them is meant for another member.
_DECIDED_OPTIONS: Final = re.compile(
    r"name|proxy|(data|wal)-dir|.*-urls"
    r"|initial-cluster(-state)?|discovery.*|cluster-(hosts|size)|replace-lost-member|force-new-cluster"
    r"|(peer-)?((client-)?(cert|key)-file|trusted-ca-file|client-cert-auth|auto-tls)|peer-cert-allowed-.*"
)


class _Member:
    """A member's process, which can be started again after it has exited."""

    def __init__(self, flags: Sequence[str], log: Path, environ: Mapping[str, str]) -> None:
        self.name = log.stem
        self.log = log
        self._start = partial(_start_member, flags, log, environ)
        self.process = self._start()

    def restart(self) -> None:
        """Start a new process with the same data."""
        self.process = self._start()


def main(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Run the cluster until a signal stops it, and return the exit code. Raises StartError if it fails."""
    try:
        options = _parser().parse_args(arguments)
    except SystemExit as request:  # after the help or a usage error
        return int(request.code or 0)
    platform.require_posix("run a cluster")
    _check_ports_are_free([*options.client_ports, *options.peer_ports])
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        _serve(options.dir.absolute(), options.client_ports, options.peer_ports, environ)
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "dualmode cluster",
        description="Run three members with mutual TLS and authentication on this machine, until Ctrl-C.\n"
        "The next run continues with their data.\n\n"
        "Examples:\n"
        "  # Start them, and print how to connect.\n"
        "  dualmode cluster --dir trial",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--dir", type=Path, default="cluster.etcd", help="directory for certificates, data and logs (%(default)s)"
    )
    for kind, ports in (("client", [12379, 22379, 32379]), ("peer", [12380, 22380, 32380])):
        text = f"the members' {kind} ports ({' '.join(map(str, ports))})"
        parser.add_argument(f"--{kind}-ports", type=_port, nargs=_SIZE, default=ports, metavar="PORT", help=text)
    return parser


def _port(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 65535:
        raise argparse.ArgumentTypeError(f"{text} is not a port from 1 to 65535")
    return int(text)


def _check_ports_are_free(ports: Sequence[int]) -> None:
    """Raise StartError if a port is in use. The members of an earlier run would otherwise pass for the new ones."""
    with ExitStack() as listeners:
        for port in ports:
            try:
                listeners.enter_context(socket.create_server((_HOST, port)))
            except OSError as error:
                raise StartError(
                    f"cannot listen on port {port}: {error.strerror}; stop the program that uses it, or choose "
                    "six different ports with --client-ports and --peer-ports"
                ) from None


def _serve(directory: Path, client_ports: Sequence[int], peer_ports: Sequence[int], environ: Mapping[str, str]) -> None:
    variables = {
        "ETCDCTL_ENDPOINTS": ",".join(f"https://{_HOST}:{port}" for port in client_ports),
        "ETCDCTL_CACERT": f"{directory}/ca.pem",
        "ETCDCTL_CERT": f"{directory}/client-root.pem",
        "ETCDCTL_KEY": f"{directory}/client-root-key.pem",
    }
    environ = _inherited(environ) | variables
    if error := _run_tool(environ, "certs", "create", f"--dir={directory}"):
        raise StartError(f"`dualmode certs create --dir {directory}` failed: {error}")
    print(f"Starting {_SIZE} members; their data and logs are in {directory}", flush=True)
    with _running_members(directory, client_ports, peer_ports, environ) as members:
        _wait_until_healthy(members, environ)
        _run_tool(environ, "ctl", "user", "add", "root", "--no-password")  # An earlier run may have added the user.
        if error := _run_tool(environ, "ctl", "auth", "enable"):
            raise StartError(f"cannot enable authentication: {error}")
        supervisor = _Supervisor(members)
        signal.signal(signal.SIGUSR1, supervisor.request_restart)
        _print_instructions(variables, members)
        supervisor.run()
    raise StartError("all members have exited")


def _inherited(environ: Mapping[str, str]) -> dict[str, str]:
    """Return `environ` without the variables that are meant for another member or another cluster's clients."""
    decided = {name for option in OPTIONS if _DECIDED_OPTIONS.fullmatch(option.name) for name in option.variables}
    return {name: value for name, value in environ.items() if name not in decided and not name.startswith("ETCDCTL_")}


def _run_tool(environ: Mapping[str, str], *words: str) -> str:
    """Run a subcommand of dualmode, and return its error, or "" if it succeeds."""
    result = subprocess.run([*_DUALMODE, *words], env=environ, capture_output=True, text=True)  # noqa: S603
    return (result.stderr.strip() or f"exit code {result.returncode}") if result.returncode else ""


def _member_flags(directory: Path, name: str, client_port: int, peer_port: int, peer_ports: Sequence[int]) -> list[str]:
    """Return the flags of one member. `peer_ports` are those of all members."""
    client_url, peer_url = f"https://{_HOST}:{client_port}", f"https://{_HOST}:{peer_port}"
    flags = [f"--name={name}", f"--data-dir={directory / name}"]
    flags += [f"--wal-dir={directory / name / 'member/wal'}"]  # ETCD_CONFIG_FILE may name another member's.
    flags += [f"--cluster-hosts={','.join(f'{_HOST}:{port}' for port in peer_ports)}", f"--cluster-size={_SIZE}"]
    flags += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    flags += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
    for prefix, pair in (("--", "server"), ("--peer-", "peer")):
        flags += [f"{prefix}cert-file={directory}/{pair}.pem", f"{prefix}key-file={directory}/{pair}-key.pem"]
        flags += [f"{prefix}trusted-ca-file={directory}/ca.pem", f"{prefix}client-cert-auth"]
    return [*flags, "--peer-cert-allowed-cn=peer"]


@contextmanager
def _running_members(
    directory: Path, client_ports: Sequence[int], peer_ports: Sequence[int], environ: Mapping[str, str]
) -> Iterator[list[_Member]]:
    """Run the members for the duration of the block, or until this process is killed."""
    members: list[_Member] = []
    try:
        for number, (client_port, peer_port) in enumerate(zip(client_ports, peer_ports, strict=True), 1):
            flags = _member_flags(directory, f"m{number}", client_port, peer_port, peer_ports)
            members.append(_Member(flags, directory / f"m{number}.log", environ))
        yield members
    finally:
        for member in members:
            member.process.terminate()
        for member in members:
            with suppress(subprocess.TimeoutExpired):
                member.process.wait(_STOP_TIMEOUT_SECONDS)
            member.process.kill()


def _start_member(flags: Sequence[str], log: Path, environ: Mapping[str, str]) -> subprocess.Popen[bytes]:
    request_signal = platform.parent_death_signal()
    try:
        with log.open("ab") as output:
            return subprocess.Popen(  # noqa: S603
                [*_DUALMODE, "member", *flags],
                env=environ,
                stdout=output,
                stderr=output,
                start_new_session=True,  # The member then gets one signal for Ctrl-C instead of two.
                preexec_fn=partial(request_signal, signal.SIGTERM) if request_signal else None,
            )
    except OSError as error:
        raise StartError(f"cannot start a member: {error}") from error


def _wait_until_healthy(members: Sequence[_Member], environ: Mapping[str, str]) -> None:
    """Wait until all members serve. Raises StartError if a member exits or the time runs out."""
    deadline = time.monotonic() + _START_TIMEOUT_SECONDS
    while error := _run_tool(environ, "ctl", "endpoint", "health"):
        for member in members:
            if member.process.poll() is not None:
                last_lines = member.log.read_text(encoding="utf-8", errors="replace").splitlines()[-_SHOWN_LOG_LINES:]
                raise StartError("\n".join([f"a member has exited; {member.log} ends with:", *last_lines]))
        if time.monotonic() > deadline:
            raise StartError(f"the members did not become healthy; see their logs:\n{error}")
        time.sleep(_POLL_SECONDS)


def _print_instructions(variables: Mapping[str, str], members: Sequence[_Member]) -> None:
    print("\nConnect from another terminal, with `dualmode ctl` or etcdctl:\n")
    for name, value in variables.items():
        print(f"    export {name}={shlex.quote(value)}")
    script = Path(sys.executable).with_name("dualmode")
    program = shlex.join([str(script)] if script.exists() else _DUALMODE)
    print(f"    {program} ctl put hello world")
    print(f"\nIn that terminal, `{program} status-page` shows the cluster in a browser.")
    stops = ", ".join(f"{member.name} with `kill {member.process.pid}`" for member in members)
    print(f"To try a failure, stop {stops}.")
    print("\nPress Ctrl-C to stop.", flush=True)


class _Supervisor:
    """Reports each member that exits, and starts it again on request."""

    def __init__(self, members: Sequence[_Member]) -> None:
        self._members = members
        self._stopped: list[_Member] = []
        self._is_restart_requested = False

    def request_restart(self, *_: object) -> None:
        """Make `run` start the members that have exited. This is a signal handler."""
        self._is_restart_requested = True

    def run(self) -> None:
        """Follow the members until none is left."""
        while len(self._stopped) < len(self._members):
            time.sleep(_POLL_SECONDS)
            for member in self._members:
                if member not in self._stopped and member.process.poll() is not None:
                    self._stopped.append(member)
                    print(f"{member.name} has exited; its log is {member.log}", file=sys.stderr)
                    if len(self._stopped) < len(self._members):
                        print(f"Bring it back with `kill -USR1 {os.getpid()}`.", file=sys.stderr)
            if self._is_restart_requested:
                self._is_restart_requested = False
                self._restart_stopped()

    def _restart_stopped(self) -> None:
        for member in self._stopped:
            member.restart()
            print(f"{member.name} is starting again; stop it with `kill {member.process.pid}`.", file=sys.stderr)
        self._stopped.clear()
