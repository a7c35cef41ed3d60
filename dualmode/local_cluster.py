"""`dualmode cluster`, which runs three members with mutual TLS and authentication on this machine."""

from __future__ import annotations

import argparse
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

#: The members' processes, by their log files.
_Members = dict[Path, subprocess.Popen[bytes]]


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
        description="Run three members with mutual TLS and authentication on this machine, until Ctrl-C. "
        "The next run continues with their data.",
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
    environ = {name: value for name, value in environ.items() if not name.startswith("ETCDCTL_")} | variables
    if error := _run_tool(environ, "certs", "create", f"--dir={directory}"):
        raise StartError(f"`dualmode certs create --dir {directory}` failed: {error}")
    print(f"Starting {_SIZE} members; their data and logs are in {directory}", flush=True)
    with _running_members(directory, client_ports, peer_ports, environ) as members:
        _wait_until_healthy(members, environ)
        _run_tool(environ, "ctl", "user", "add", "root", "--no-password")  # An earlier run may have added the user.
        if error := _run_tool(environ, "ctl", "auth", "enable"):
            raise StartError(f"cannot enable authentication: {error}")
        _print_instructions(variables)
        _report_exits(members)
    raise StartError("all members have exited")


def _run_tool(environ: Mapping[str, str], *words: str) -> str:
    """Run a subcommand of dualmode, and return its error, or "" if it succeeds."""
    result = subprocess.run([*_DUALMODE, *words], env=environ, capture_output=True, text=True)  # noqa: S603
    return (result.stderr.strip() or f"exit code {result.returncode}") if result.returncode else ""


def _member_flags(directory: Path, name: str, client_port: int, peer_port: int, peer_ports: Sequence[int]) -> list[str]:
    """Return the flags of one member. `peer_ports` are those of all members."""
    client_url, peer_url = f"https://{_HOST}:{client_port}", f"https://{_HOST}:{peer_port}"
    flags = [f"--name={name}", f"--data-dir={directory / name}"]
    flags += [f"--wal-dir={directory / name / 'member/wal'}"]  # An exported ETCD_WAL_DIR is another member's.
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
) -> Iterator[_Members]:
    """Run the members for the duration of the block, or until this process is killed."""
    members: _Members = {}
    try:
        for number, (client_port, peer_port) in enumerate(zip(client_ports, peer_ports, strict=True), 1):
            flags = _member_flags(directory, f"m{number}", client_port, peer_port, peer_ports)
            log = directory / f"m{number}.log"
            members[log] = _start_member(flags, log, environ)
        yield members
    finally:
        for member in members.values():
            member.terminate()
        for member in members.values():
            with suppress(subprocess.TimeoutExpired):
                member.wait(_STOP_TIMEOUT_SECONDS)
            member.kill()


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


def _wait_until_healthy(members: _Members, environ: Mapping[str, str]) -> None:
    """Wait until all members serve. Raises StartError if a member exits or the time runs out."""
    deadline = time.monotonic() + _START_TIMEOUT_SECONDS
    while error := _run_tool(environ, "ctl", "endpoint", "health"):
        for log, member in members.items():
            if member.poll() is not None:
                last_lines = log.read_text(encoding="utf-8", errors="replace").splitlines()[-_SHOWN_LOG_LINES:]
                raise StartError("\n".join([f"a member has exited; {log} ends with:", *last_lines]))
        if time.monotonic() > deadline:
            raise StartError(f"the members did not become healthy; see their logs:\n{error}")
        time.sleep(_POLL_SECONDS)


def _print_instructions(variables: Mapping[str, str]) -> None:
    print("\nConnect from another terminal, with `dualmode ctl` or etcdctl:\n")
    for name, value in variables.items():
        print(f"    export {name}={shlex.quote(value)}")
    script = Path(sys.executable).with_name("dualmode")
    print(f"    {shlex.join([str(script)] if script.exists() else _DUALMODE)} ctl put hello world")
    print("\nPress Ctrl-C to stop.", flush=True)


def _report_exits(members: _Members) -> None:
    """Print a line for each member that exits, until none is left."""
    running = dict(members)
    while running:
        time.sleep(_POLL_SECONDS)
        for log in [log for log, member in running.items() if member.poll() is not None]:
            del running[log]
            print(f"{log.stem} has exited; its log is {log}", file=sys.stderr)
