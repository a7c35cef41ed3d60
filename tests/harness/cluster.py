"""The cluster launcher of all tests and benchmarks: dualmode or etcd processes on loopback.

Members can be added, removed, killed, suspended and partitioned. By default, peer traffic passes through a relay in
front of each peer port, so that a test can partition a member without privileges.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import grpc
import httpx
from google.protobuf.json_format import MessageToDict

from dualmode.api import authpb
from dualmode.embed.relays import Relays
from tests.harness.grpc_client import Client
from tests.harness.processes import ServerProcess, environment, free_port, is_http_ok
from tests.harness.servers import DEBIAN_ETCD, DUALMODE, ETCD, ETCDCTL, Certificates, Server, make_proxy
from tests.harness.waiting import eventually

PROGRAMS: dict[str, tuple[str, ...]] = {
    "dualmode": (*DUALMODE, "member"),
    "etcd": (str(ETCD),),
    "etcd-3.4": (str(DEBIAN_ETCD),),
}
TIMEOUT_SECONDS = 30.0
ROOT_PASSWORD = "root-password"

#: A key of `PROGRAMS`, the path of an executable, or the start of a command line.
Program = str | tuple[str, ...]


@dataclass
class ClusterMember:
    """One member, across its restarts. The others reach it at `peer_url`, which leads to `listen_port`."""

    name: str
    program: Program
    directory: Path
    client_port: int
    listen_port: int
    peer_url: str
    flags: tuple[str, ...] = ()
    tls: Certificates | None = None
    #: A plaintext port for /metrics and the health endpoints, or 0.
    metrics_port: int = 0
    process: ServerProcess | None = None
    id: int = 0
    is_learner: bool = False

    @property
    def target(self) -> str:
        """The client address as host:port."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def url(self) -> str:
        """The client URL."""
        return f"{'https' if self.tls else 'http'}://{self.target}"

    @property
    def running(self) -> ServerProcess:
        """The current process, which has the `pid` and the log."""
        assert self.process is not None, f"{self.name} is not running"
        return self.process

    @property
    def server(self) -> Server:
        """The running member as a `Server`, for code that also works with single members and proxies."""
        return Server(self.name, self.url, self.directory, self.running, self.tls)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process."""
        os.kill(self.running.pid, number)


@dataclass
class Cluster:
    """A cluster of member processes and its proxies. Use it as a context manager, which kills them all on exit."""

    directory: Path
    #: Extra flags for every member.
    flags: tuple[str, ...] = ()
    #: The certificates for mutual TLS on the client and peer ports.
    tls: Certificates | None = None
    #: Whether peers use https even without `tls`, with certificates that the flags configure.
    is_peer_tls: bool = False
    #: Without relays, members connect to each other directly, which is faster but cannot be partitioned.
    has_relays: bool = True
    #: Whether each member gets a `metrics_port`.
    has_metrics_ports: bool = False
    #: A member is ready when this path returns status 200, on its metrics port if it has one.
    probe: str = "/version"
    #: The NAME:PASSWORD with which the cluster is queried and changed while authentication is enabled.
    user: str = ""
    members: dict[str, ClusterMember] = field(default_factory=dict)
    proxies: dict[str, Server] = field(default_factory=dict)
    relays: Relays = field(init=False)
    _stack: contextlib.ExitStack = field(init=False, default_factory=contextlib.ExitStack)

    def __enter__(self) -> Cluster:
        if self.has_relays:
            self.relays = Relays(self.pids, is_silent=True)
            self._stack.callback(self.relays.close)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @property
    def _peer_scheme(self) -> str:
        return "https" if self.tls or self.is_peer_tls else "http"

    # --- Starting ----------------------------------------------------------------------------------------------

    def start_new(
        self, programs: Mapping[str, Program], flags: Sequence[str] | Callable[[str], Sequence[str]] = ()
    ) -> None:
        """Bootstrap a cluster from `programs`, which maps each member's name to the program that it runs.

        `flags` are added for these members only. They can be a function of the member's name.
        """
        members = [
            self.prepare(name, program, flags(name) if callable(flags) else flags) for name, program in programs.items()
        ]
        for member in members:
            self.launch(member, self.initial_cluster(), "new")
        for member in members:
            member.running.wait_ready()
        self.learn_ids()

    def prepare(self, name: str, program: Program, flags: Sequence[str] = ()) -> ClusterMember:
        """Choose the addresses of a new member without starting it."""
        port, scheme = free_port(), self._peer_scheme
        peer_url = self.relays.open(name, port, scheme) if self.has_relays else f"{scheme}://127.0.0.1:{port}"
        member = ClusterMember(name, program, self.directory / name, free_port(), port, peer_url, (*flags,), self.tls)
        member.metrics_port = free_port() if self.has_metrics_ports else 0
        self.members[name] = member
        return member

    def initial_cluster(self) -> str:
        """Return the value of --initial-cluster that lists all members."""
        return ",".join(f"{member.name}={member.peer_url}" for member in self.members.values())

    def launch(self, member: ClusterMember, initial_cluster: str | None = "", state: str = "existing") -> None:
        """Start a member without waiting for it.

        A member that has data needs no `initial_cluster`. With None, the member's own flags must say how to bootstrap.
        """
        bootstrap = (
            f"--initial-cluster={initial_cluster or f'{member.name}={member.peer_url}'}",
            f"--initial-cluster-state={state}",
        )
        program = member.program
        command = [
            *(PROGRAMS.get(program, (program,)) if isinstance(program, str) else program),
            f"--name={member.name}",
            f"--data-dir={member.directory}",
            f"--listen-client-urls={member.url}",
            f"--advertise-client-urls={member.url}",
            f"--listen-peer-urls={self._peer_scheme}://127.0.0.1:{member.listen_port}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            *(() if initial_cluster is None else bootstrap),
            *((*self.tls.server_flags(), *self.tls.peer_flags()) if self.tls else ()),
            *((f"--listen-metrics-urls=http://127.0.0.1:{member.metrics_port}",) if member.metrics_port else ()),
            *self.flags,
            *member.flags,
        ]
        context = self.tls.client_context() if self.tls and not member.metrics_port else None
        is_ready = partial(is_http_ok, "127.0.0.1", member.metrics_port or member.client_port, self.probe, context)
        member.process = ServerProcess(member.name, command, self.directory, is_ready)
        self._stack.callback(member.process.kill)
        member.process.launch()

    def launch_proxy(self, name: str, *members: str, flags: Sequence[str] = ()) -> Server:
        """Start a proxy in front of the named members, or of all, without waiting until it is ready."""
        endpoints = ",".join(self.members[member].url for member in members or self.members)
        upstream_flags = self.tls.without_user().client_flags() if self.tls else ()
        proxy = self.proxies[name] = make_proxy(self.directory, endpoints, self.tls, name, (*upstream_flags, *flags))
        self._stack.callback(proxy.kill)
        proxy.launch()
        return proxy

    def learn_ids(self) -> None:
        """Update each member's ID and learner status from the member list."""
        for listed in self.list():
            for member in self.members.values():
                if member.peer_url in listed["peerURLs"]:
                    member.id = listed["ID"]
                    member.is_learner = listed["isLearner"]

    # --- Clients and authentication ----------------------------------------------------------------------------

    def server(self, name: str) -> Server:
        """Return the running member or the proxy with this name."""
        return self.proxies.get(name) or self.members[name].server

    def connect(self, server: Server | ClusterMember, tls: Certificates | None = None) -> Client:
        """Open a gRPC connection that is closed with the cluster. `tls` selects another client certificate."""
        return self._stack.enter_context(Client(server.target, tls or self.tls, TIMEOUT_SECONDS))

    @cached_property
    def http(self) -> httpx.Client:
        """An HTTP client with the cluster's client certificate."""
        verify = self.tls.client_context() if self.tls else True
        return self._stack.enter_context(httpx.Client(verify=verify, trust_env=False, timeout=TIMEOUT_SECONDS))

    @cached_property
    def root(self) -> Client:
        """A connection to the first member, which `enable_authentication` logs in as root."""
        return self.connect(next(iter(self.members.values())))

    def enable_authentication(self) -> None:
        """Add the user root with `ROOT_PASSWORD`, and enable authentication."""
        self.root.UserAdd(name="root", password=ROOT_PASSWORD)
        self.root.UserGrantRole(user="root", role="root")
        self.root.AuthEnable()
        self.root.log_in("root", ROOT_PASSWORD)
        self.user = f"root:{ROOT_PASSWORD}"

    def add_user(self, name: str, *prefixes: bytes) -> None:
        """Add a user and a role, both called `name`, with access to `prefixes`. The password is `NAME-password`."""
        self.root.UserAdd(name=name, password=f"{name}-password")
        self.root.RoleAdd(name=name)
        self.root.UserGrantRole(user=name, role=name)
        for prefix in prefixes:
            permission = authpb.Permission(permType=authpb.Permission.READWRITE, key=prefix, range_end=prefix + b"\xff")
            self.root.RoleGrantPermission(name=name, perm=permission)

    # --- Membership and faults ---------------------------------------------------------------------------------

    def add(
        self,
        name: str,
        program: Program,
        learner: bool = False,
        flags: tuple[str, ...] = (),
        via: str | None = None,
        wait: bool = True,
    ) -> ClusterMember:
        """Add a member and start it. If `wait` is true, return only once it serves."""
        member = self.prepare(name, program, flags)
        member.is_learner = learner
        arguments = ["member", "add", name, f"--peer-urls={member.peer_url}"]
        self.change_membership(*arguments, *(["--learner"] if learner else []), via=via, without=name)
        listed = self.list(via, without=name)
        initial = ",".join(f"{self._name_of(entry)}={url}" for entry in listed for url in entry["peerURLs"])
        self.launch(member, initial)
        if wait:
            member.running.wait_ready()
            self.learn_ids()
        return member

    def _name_of(self, listed: dict[str, Any]) -> str:
        for member in self.members.values():
            if member.peer_url in listed["peerURLs"]:
                return member.name
        return str(listed["name"])

    def change_membership(self, *arguments: str, via: str | None, without: str = "") -> None:
        """Run an etcdctl membership change, retrying while the cluster is still unhealthy from the previous one."""

        def attempt() -> bool:
            result = self.ctl(*arguments, via=via, without=without, check=False)
            if result.returncode and "unhealthy cluster" not in result.stderr and "too many" not in result.stderr:
                raise AssertionError(f"etcdctl {' '.join(arguments)}: {result.stderr}")
            return result.returncode == 0

        eventually(attempt, f"etcdctl {' '.join(arguments)}")

    def remove(self, name: str, via: str | None = None) -> None:
        """Remove a member, and wait until its process has exited."""
        member = self.members[name]
        via = via or next(other.name for other in self.running_members() if other.name != name)
        self.change_membership("member", "remove", f"{member.id:x}", via=via)
        if member.process is not None:
            eventually(lambda: not member.running.is_alive, f"{name} exits")
            member.running.kill()
        del self.members[name]

    def promote(self, name: str) -> None:
        """Promote a learner, retrying until it has caught up."""

        def attempt() -> bool:
            result = self.ctl("member", "promote", f"{self.members[name].id:x}", without=name, check=False)
            if result.returncode and "in sync" not in result.stderr:
                raise AssertionError(result.stderr)
            return result.returncode == 0

        eventually(attempt, f"{name} is promoted")
        self.members[name].is_learner = False

    def stop(self, name: str) -> None:
        """Shut a member down gracefully."""
        self.members[name].running.stop()
        self.members[name].process = None

    def kill(self, name: str) -> None:
        """Kill a member with SIGKILL."""
        self.members[name].running.kill()
        self.members[name].process = None

    def restart(self, *names: str) -> None:
        """Start stopped members together on their existing data, and wait until they are ready."""
        for name in names:
            self.launch(self.members[name])
        for name in names:
            self.members[name].running.wait_ready()

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        """Suspend a member with SIGSTOP for the duration of the block."""
        self.members[name].signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.members[name].signal(signal.SIGCONT)

    @contextlib.contextmanager
    def partitioned(self, *names: str) -> Iterator[None]:
        """Partition members from the others, but not from each other, for the duration of the block."""
        for name in names:
            self.relays.isolate(name, still_reaches=names if len(names) > 1 else ())
        try:
            yield
        finally:
            self.relays.heal()

    # --- Queries -----------------------------------------------------------------------------------------------

    def running_members(self) -> Sequence[ClusterMember]:
        """Return the members that were started and have not been stopped or killed since."""
        return [member for member in list(self.members.values()) if member.process is not None]

    def pids(self) -> dict[str, int]:
        """Return the process ID of each live member, by name."""
        processes = {name: member.process for name, member in list(self.members.items())}
        return {name: process.pid for name, process in processes.items() if process is not None and process.is_alive}

    def endpoints(self, without: str = "") -> str:
        """Return the comma-separated addresses of the running voters. Learners refuse most requests."""
        voters = (member for member in self.running_members() if not member.is_learner)
        return ",".join(member.target for member in voters if member.name != without)

    def ctl(
        self, *arguments: str, via: str | None = None, without: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run etcdctl 3.5.1 against the member `via`, or against all running voters."""
        endpoints = self.members[via].target if via else self.endpoints(without)
        login = [f"--user={self.user}"] if self.user else []
        command = [str(ETCDCTL), f"--endpoints={endpoints}", *login, *(self.tls.client_flags() if self.tls else ())]
        command += arguments
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=60, env=environment() | {"ETCDCTL_API": "3"}, check=False
        )
        if check and result.returncode:
            raise AssertionError(f"etcdctl {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result

    def list(self, via: str | None = None, without: str = "") -> list[dict[str, Any]]:
        """Return the member list in etcdctl's JSON form."""
        listed: list[dict[str, Any]] = json.loads(
            self.ctl("member", "list", "-w", "json", via=via, without=without).stdout
        )["members"]
        return [{"name": "", "isLearner": False, "clientURLs": []} | entry for entry in listed]

    def statuses(self) -> dict[str, dict[str, Any]]:
        """Return the Status of every member that responds, by name."""
        statuses = {member.name: self._status(member) for member in self.running_members()}
        return {name: status for name, status in statuses.items() if status is not None}

    def _status(self, member: ClusterMember) -> dict[str, Any] | None:
        """Return the fields of a member's Status, or None if it does not respond."""
        with Client(member.target, self.tls, timeout_seconds=2.0) as client:
            try:
                if self.user:
                    client.log_in(*self.user.split(":", 1))
                fields = MessageToDict(client.Status(), preserving_proto_field_name=True)
            except grpc.RpcError:
                return None
        return {name: int(value) if str(value).isdigit() else value for name, value in fields.items()}

    def leader(self, among: set[str] | None = None) -> str | None:
        """Return the name of the leader on which all responding members agree, or None."""
        leaders = {
            status.get("leader", 0) for name, status in self.statuses().items() if among is None or name in among
        }
        if len(leaders) != 1:
            return None
        leader = leaders.pop()
        return next((name for name, member in self.members.items() if member.id == leader), None)

    def wait_for_leader(self, among: set[str] | None = None) -> str:
        """Wait until all responding members, or those `among` them, agree on a leader, and return its name."""
        return str(eventually(lambda: self.leader(among), "the members agree on a leader"))

    def wait_for_leader_without(self, name: str, timeout_seconds: float = TIMEOUT_SECONDS) -> None:
        """Wait until the members other than `name` agree on a leader among themselves."""
        others = self.members.keys() - {name}
        eventually(lambda: self.leader(others) not in (None, name), f"a leader other than {name}", timeout_seconds)

    def move_leader(self, name: str) -> None:
        """Transfer the leadership to the member `name`."""

        def attempt() -> bool:
            leader = self.wait_for_leader()
            if leader == name:
                return True
            self.ctl("move-leader", f"{self.members[name].id:x}", via=leader, check=False)
            return self.leader() == name

        eventually(attempt, f"{name} leads")

    def hashes(self) -> dict[str, tuple[int, int]]:
        """Return the revision and HashKV of every running voter, by name."""
        found = {}
        for name, member in self.members.items():
            if member.process is not None and not member.is_learner:
                [response] = json.loads(self.ctl("endpoint", "hashkv", "-w", "json", via=name).stdout)
                fields = response["HashKV"]
                found[name] = (fields["header"]["revision"], fields.get("hash", 0))
        return found

    def wait_until_equal(self) -> tuple[int, int]:
        """Wait until all running voters have the same revision and hash, and return them."""

        def equal() -> tuple[int, int] | None:
            hashes = set(self.hashes().values())
            return hashes.pop() if len(hashes) == 1 else None

        try:
            found: tuple[int, int] = eventually(equal, "equal hashes")
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.hashes()}") from None
        return found
