"""A cluster of dualmode or etcd processes on loopback, whose members can be added, removed, killed or partitioned.

Peer traffic passes through a relay in front of each peer port, so a test can isolate a member without privileges.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dualmode.embed.relays import Relays
from tests.interop.processes import ServerProcess, environment, free_port, is_http_ok
from tests.interop.servers import DEBIAN_ETCD, DUALMODE, ETCD, ETCDCTL

PROGRAMS: dict[str, tuple[str, ...]] = {
    "dualmode": (*DUALMODE, "member"),
    "etcd": (str(ETCD),),
    "etcd-3.4": (str(DEBIAN_ETCD),),
}
TIMEOUT_SECONDS = 30.0


def eventually(found: Callable[[], Any], what: str, timeout_seconds: float = TIMEOUT_SECONDS) -> Any:
    """Poll `found` until its result is true, and return that result. Raises AssertionError after the timeout."""
    deadline = time.monotonic() + timeout_seconds
    while True:
        result = found()
        if result:
            return result
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_seconds:g} s: {what}")
        time.sleep(0.05)


@dataclass
class ClusterMember:
    """One member process. `peer_url` is the address of its relay, at which the other members reach it."""

    name: str
    program: str
    directory: Path
    client_port: int
    listen_port: int
    peer_url: str
    flags: tuple[str, ...] = ()
    process: ServerProcess | None = None
    id: int = 0
    is_learner: bool = False

    @property
    def target(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def running(self) -> ServerProcess:
        assert self.process is not None, f"{self.name} is not running"
        return self.process

    def signal(self, number: signal.Signals) -> None:
        os.kill(self.running.pid, number)


@dataclass
class Cluster:
    """A cluster of member processes. Use it as a context manager, which kills them all on exit."""

    directory: Path
    flags: tuple[str, ...] = ()
    #: Whether peers use https. The certificates must be given in the flags.
    is_peer_tls: bool = False
    #: The NAME:PASSWORD for etcdctl while authentication is enabled.
    user: str = ""
    members: dict[str, ClusterMember] = field(default_factory=dict)
    relays: Relays = field(init=False)

    def __enter__(self) -> Cluster:
        self.relays = Relays(self._pids, is_silent=True)
        return self

    def _pids(self) -> dict[str, int]:
        running = {name: member.process for name, member in list(self.members.items())}
        return {name: process.pid for name, process in running.items() if process is not None and process.is_alive}

    def __exit__(self, *_: object) -> None:
        for member in self.members.values():
            if member.process is not None:
                with contextlib.suppress(ProcessLookupError, AssertionError):
                    member.signal(signal.SIGCONT)
                member.process.kill()
        self.relays.close()

    @property
    def _scheme(self) -> str:
        return "https" if self.is_peer_tls else "http"

    # --- Starting ----------------------------------------------------------------------------------------------

    def prepare(self, name: str, program: str, flags: tuple[str, ...]) -> ClusterMember:
        """Choose the addresses of a new member without starting it."""
        listen_port = free_port()
        peer_url = self.relays.open(name, listen_port, self._scheme)
        member = ClusterMember(name, program, self.directory / name, free_port(), listen_port, peer_url, flags)
        self.members[name] = member
        return member

    def start_new(self, programs: dict[str, str], flags: tuple[str, ...] = ()) -> None:
        """Bootstrap a cluster from `programs`, which maps each member's name to the program that it runs."""
        made = [self.prepare(name, program, flags) for name, program in programs.items()]
        initial = ",".join(f"{one.name}={one.peer_url}" for one in made)
        for one in made:
            self.launch(one, initial, "new")
        for one in made:
            one.running.wait_ready()
        self.learn_ids()

    def launch(self, member: ClusterMember, initial_cluster: str = "", state: str = "existing") -> None:
        """Start a member without waiting for it. One that has data needs no `initial_cluster`."""
        client_url = f"http://{member.target}"
        if not initial_cluster:
            initial_cluster = f"{member.name}={member.peer_url}"
        command = [
            *PROGRAMS.get(member.program, (member.program,)),
            f"--name={member.name}",
            f"--data-dir={member.directory}",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={self._scheme}://127.0.0.1:{member.listen_port}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={initial_cluster}",
            f"--initial-cluster-state={state}",
            *self.flags,
            *member.flags,
        ]
        port = member.client_port
        member.process = ServerProcess(
            member.name, command, self.directory, lambda: is_http_ok("127.0.0.1", port, "/version")
        )
        member.process.launch()

    def learn_ids(self) -> None:
        """Update each member's ID and learner status from the member list."""
        for one in self.list():
            for member in self.members.values():
                if member.peer_url in one["peerURLs"]:
                    member.id = one["ID"]
                    member.is_learner = one["isLearner"]

    # --- Membership and faults ---------------------------------------------------------------------------------

    def add(
        self,
        name: str,
        program: str,
        learner: bool = False,
        flags: tuple[str, ...] = (),
        via: str | None = None,
        wait: bool = True,
    ) -> ClusterMember:
        """Add a member and start it. If `wait` is true, return only once it serves."""
        member = self.prepare(name, program, flags)
        member.is_learner = learner
        arguments = ["member", "add", name, f"--peer-urls={member.peer_url}"]
        self._retried(*arguments, *(["--learner"] if learner else []), via=via, without=name)
        listed = self.list(via, without=name)
        initial = ",".join(f"{self._name_of(one)}={url}" for one in listed for url in one["peerURLs"])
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

    def _retried(self, *arguments: str, via: str | None, without: str = "") -> None:
        """Run an etcdctl membership change, retrying while the cluster is still unhealthy from the previous one."""

        def tried() -> bool:
            result = self.ctl(*arguments, via=via, without=without, check=False)
            if result.returncode and "unhealthy cluster" not in result.stderr and "too many" not in result.stderr:
                raise AssertionError(f"etcdctl {' '.join(arguments)}: {result.stderr}")
            return result.returncode == 0

        eventually(tried, f"etcdctl {' '.join(arguments)}")

    def remove(self, name: str, via: str | None = None) -> None:
        """Remove a member, and wait until its process has exited."""
        member = self.members[name]
        via = via or next(one for one in self.members if one != name and self.members[one].process is not None)
        self._retried("member", "remove", f"{member.id:x}", via=via)
        if member.process is not None:
            child = member.process
            eventually(lambda: child._child is None or child._child.poll() is not None, f"{name} exits")
            child.kill()
        del self.members[name]

    def promote(self, name: str) -> None:
        """Promote a learner, retrying until it has caught up."""

        def tried() -> bool:
            result = self.ctl("member", "promote", f"{self.members[name].id:x}", without=name, check=False)
            if result.returncode and "in sync" not in result.stderr:
                raise AssertionError(result.stderr)
            return result.returncode == 0

        eventually(tried, f"{name} is promoted")
        self.members[name].is_learner = False

    def stop(self, name: str) -> None:
        self.members[name].running.stop()
        self.members[name].process = None

    def kill(self, name: str) -> None:
        self.members[name].running.kill()
        self.members[name].process = None

    def restart(self, name: str) -> None:
        self.launch(self.members[name])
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
    def cut_off(self, name: str) -> Iterator[None]:
        """Partition a member from the others for the duration of the block."""
        self.relays.isolate(name)
        try:
            yield
        finally:
            self.relays.heal()

    # --- Queries -----------------------------------------------------------------------------------------------

    def endpoints(self, without: str = "") -> str:
        """Return the comma-separated addresses of the running voters. Learners refuse most requests."""
        members = (one for one in self.members.values() if one.process is not None and not one.is_learner)
        return ",".join(one.target for one in members if one.name != without)

    def ctl(
        self, *arguments: str, via: str | None = None, without: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run etcdctl 3.5.1 against the member `via`, or against all running voters."""
        endpoints = self.members[via].target if via else self.endpoints(without)
        login = [f"--user={self.user}"] if self.user else []
        command = [str(ETCDCTL), f"--endpoints={endpoints}", *login, *arguments]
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
        return [{"name": "", "isLearner": False, "clientURLs": []} | one for one in listed]

    def statuses(self) -> dict[str, dict[str, Any]]:
        """Return the Status of every member that responds, by name."""
        asked = {name: self._status(member) for name, member in self.members.items() if member.process is not None}
        return {name: status for name, status in asked.items() if status is not None}

    def _status(self, member: ClusterMember) -> dict[str, Any] | None:
        """Return a member's Status, or None if it does not respond.

        This is polled, so it uses the JSON gateway instead of starting etcdctl, unless authentication is enabled.
        """
        if self.user:
            result = self.ctl("endpoint", "status", "-w", "json", "--command-timeout=2s", via=member.name, check=False)
            return json.loads(result.stdout)[0]["Status"] if result.returncode == 0 else None
        connection = http.client.HTTPConnection(member.target, timeout=2.0)
        try:
            connection.request("POST", "/v3/maintenance/status", b"{}", {"content-type": "application/json"})
            answer = connection.getresponse()
            fields: dict[str, Any] = json.loads(answer.read())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()
        if answer.status != 200:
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
        found: str = eventually(lambda: self.leader(among), "a leader that all agree on")
        return found

    def move_leader(self, name: str) -> None:
        """Transfer the leadership to the member `name`."""

        def tried() -> bool:
            leader = self.wait_for_leader()
            if leader == name:
                return True
            self.ctl("move-leader", f"{self.members[name].id:x}", via=leader, check=False)
            return self.leader() == name

        eventually(tried, f"{name} leads")

    def hashes(self) -> dict[str, tuple[int, int]]:
        """Return the revision and HashKV of every running voter, by name."""
        found = {}
        for name, member in self.members.items():
            if member.process is not None and not member.is_learner:
                [answer] = json.loads(self.ctl("endpoint", "hashkv", "-w", "json", via=name).stdout)
                fields = answer["HashKV"]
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
