"""The hosts of one cluster, and what an operator can do to each."""

from __future__ import annotations

import shutil
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.forked import ForkedProcess
from tests.harness.processes import free_port

#: How the options name the members. The first member of a `grown` cluster lists only itself, as under kubeadm.
LAYOUTS = ("three", "two", "grown", "unattended")
FORCE = "--force-new-cluster"
COMMAND_SECONDS = 120
_FLAGS = (
    *("--heartbeat-interval=25", "--election-timeout=250", "--strict-reconfig-check=false"),
    *("--wal-segment-bytes=1000000", "--unsafe-no-fsync"),
)


@dataclass
class Host:
    """A machine with one member's options and data directory, and the copy that the operator may have made of that."""

    name: str
    directory: Path
    client_port: int = field(default_factory=free_port)
    peer_port: int = field(default_factory=free_port)
    #: The options that name the cluster.
    cluster_flags: tuple[str, ...] = ()
    #: Options that override the usual ones.
    other_flags: tuple[str, ...] = ()
    has_force_flag: bool = False
    process: ForkedProcess | None = None

    @property
    def target(self):
        return f"127.0.0.1:{self.client_port}"

    @property
    def peer_url(self):
        return f"http://127.0.0.1:{self.peer_port}"

    @property
    def data_dir(self):
        return self.directory / self.name

    @property
    def copy_dir(self):
        return self.directory / f"{self.name}.copy"

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    @property
    def has_data(self):
        return any(self.data_dir.glob("member/wal/*.wal"))

    @property
    def log(self):
        """What the member has logged since it was last started."""
        return self._log_path.read_bytes()[self._log_offset :].decode(errors="replace")

    @property
    def _log_path(self):
        return self.directory / f"{self.name}.log"

    def start(self):
        self._log_offset = self._log_path.stat().st_size if self._log_path.exists() else 0
        arguments = [
            *("member", f"--name={self.name}", f"--data-dir={self.data_dir}", *_FLAGS, *self.cluster_flags),
            *(f"--listen-client-urls=http://{self.target}", f"--advertise-client-urls=http://{self.target}"),
            *(f"--listen-peer-urls={self.peer_url}", f"--initial-advertise-peer-urls={self.peer_url}"),
            *self.other_flags,
            *([FORCE] if self.has_force_flag else []),
        ]
        self.process = ForkedProcess(arguments, self._log_path)

    def stop(self, is_killed=True):
        if self.is_running:
            self.process.send_signal(9 if is_killed else 15)
            self.process.wait(COMMAND_SECONDS)
        self.process = None

    def wipe(self):
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def save_copy(self):
        shutil.rmtree(self.copy_dir, ignore_errors=True)
        shutil.copytree(self.data_dir, self.copy_dir)

    def put_copy_back(self):
        self.wipe()
        shutil.copytree(self.copy_dir, self.data_dir)


def manual_flags(hosts, state):
    """Return the options of a manual member that lists `hosts`."""
    listed = ",".join(f"{host.name}={host.peer_url}" for host in hosts)
    return f"--initial-cluster={listed}", f"--initial-cluster-state={state}"


def make_hosts(layout, directory):
    """Return the hosts of a new cluster. Of a grown one, only the first has its options."""
    hosts = [Host(f"m{number}", directory) for number in range(1, 3 if layout == "two" else 4)]
    addresses = ",".join(f"127.0.0.1:{host.peer_port}" for host in hosts)
    for host in hosts:
        if layout == "unattended":
            host.cluster_flags = (
                *(f"--cluster-hosts={addresses}", "--cluster-size=3", "--cluster-allow-insecure-peers"),
                "--cluster-witness-timeout=500ms",
            )
        else:
            host.cluster_flags = manual_flags(hosts[:1] if layout == "grown" else hosts, "new")
    return hosts


def run_command(directory, *arguments):
    """Run `dualmode ARGUMENTS`, and return its exit status and its output."""
    path = directory / "command.log"
    path.unlink(missing_ok=True)
    status = ForkedProcess([*map(str, arguments)], path).wait(COMMAND_SECONDS)
    return status, path.read_text()


@cache
def consent_flags():
    """Return the flags that allow any rewind, if the release under test needs them."""
    flags = ("--accept-other-cluster", "--discard-replaced")
    with TemporaryDirectory() as directory:
        return flags if flags[0] in run_command(Path(directory), "restore", "--help")[1] else ()
