"""Run the reference deployment on this machine: three members with mutual TLS and authentication (`make cluster`).

Certificates, data and logs are kept in one directory, and are used again by the next run.
"""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

DUALMODE = (sys.executable, "-m", "dualmode")
SIZE = 3
START_TIMEOUT_SECONDS = 120
STOP_TIMEOUT_SECONDS = 30


def member_flags(directory: Path, name: str, client_port: int, peer_port: int, peer_ports: list[int]) -> list[str]:
    """Return the flags of one member. `peer_ports` are those of all members."""
    client_url, peer_url = f"https://127.0.0.1:{client_port}", f"https://127.0.0.1:{peer_port}"
    flags = [f"--name={name}", f"--data-dir={directory / name}"]
    flags += [f"--cluster-hosts={','.join(f'127.0.0.1:{port}' for port in peer_ports)}", f"--cluster-size={SIZE}"]
    flags += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    flags += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
    for prefix, pair in (("--", "server"), ("--peer-", "peer")):
        flags += [f"{prefix}cert-file={directory}/{pair}.pem", f"{prefix}key-file={directory}/{pair}-key.pem"]
        flags += [f"{prefix}trusted-ca-file={directory}/ca.pem", f"{prefix}client-cert-auth"]
    return [*flags, "--peer-cert-allowed-cn=peer"]


def ctl(variables: dict[str, str], *words: str) -> subprocess.CompletedProcess[str]:
    """Run `dualmode ctl` with `variables` instead of the caller's own connection settings."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")} | variables
    return subprocess.run([*DUALMODE, "ctl", *words], env=environment, capture_output=True, text=True)


def exit_if_stopped(members: dict[Path, subprocess.Popen[bytes]]) -> None:
    """Exit with the last log line of a member that has failed to start."""
    for log, member in members.items():
        if member.poll() is not None:
            sys.exit(f"a member has exited; {log} ends with:\n{log.read_text().splitlines()[-1]}")


def serve(
    directory: Path, ports: list[int], peer_ports: list[int], members: dict[Path, subprocess.Popen[bytes]]
) -> None:
    """Start the members, add them to `members` by their log files, and wait until all have exited."""
    for number, (port, peer_port) in enumerate(zip(ports, peer_ports, strict=True), 1):
        flags, log = member_flags(directory, f"m{number}", port, peer_port, peer_ports), directory / f"m{number}.log"
        with log.open("ab") as output:
            # In a session of its own, a member gets one signal for Ctrl-C instead of two.
            command = [*DUALMODE, "member", *flags]
            members[log] = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
    variables = {
        "ETCDCTL_ENDPOINTS": ",".join(f"https://127.0.0.1:{port}" for port in ports),
        "ETCDCTL_CACERT": f"{directory}/ca.pem",
        "ETCDCTL_CERT": f"{directory}/client-root.pem",
        "ETCDCTL_KEY": f"{directory}/client-root-key.pem",
    }
    print(f"Starting {SIZE} members; their data and logs are in {directory}", flush=True)
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while (health := ctl(variables, "endpoint", "health")).returncode:
        exit_if_stopped(members)
        if time.monotonic() > deadline:
            sys.exit(f"the members did not become healthy; see their logs:\n{health.stderr}")
        time.sleep(0.5)
    ctl(variables, "user", "add", "root", "--no-password")  # This fails if an earlier run has added the user.
    if (enabling := ctl(variables, "auth", "enable")).returncode:
        sys.exit(f"cannot enable authentication: {enabling.stderr}")
    print("\nConnect from another terminal, with `dualmode ctl` or etcdctl:\n")
    for name, value in variables.items():
        print(f"    export {name}={shlex.quote(value)}")
    print(f"    {shlex.quote(str(Path(sys.executable).with_name('dualmode')))} ctl put hello world")
    print("\nPress Ctrl-C to stop.", flush=True)
    for member in members.values():
        member.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dir", type=Path, default=Path("cluster.etcd"), help="default: cluster.etcd")
    parser.add_argument("--client-ports", type=int, nargs=SIZE, default=[12379, 22379, 32379])
    parser.add_argument("--peer-ports", type=int, nargs=SIZE, default=[12380, 22380, 32380])
    arguments = parser.parse_args()
    directory = arguments.dir.absolute()
    subprocess.run([*DUALMODE, "certs", "create", "--dir", directory], check=True, stdout=subprocess.DEVNULL)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    members: dict[Path, subprocess.Popen[bytes]] = {}
    try:
        serve(directory, arguments.client_ports, arguments.peer_ports, members)
    except KeyboardInterrupt:
        pass
    finally:
        for member in members.values():
            member.terminate()
        for member in members.values():
            member.wait(STOP_TIMEOUT_SECONDS)


if __name__ == "__main__":
    main()
