"""One run: the reference deployment and a proxy, a well-behaved client at each kind of node, and the bad client."""

from __future__ import annotations

import contextlib
import itertools
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import grpc
import psutil

from dualmode.api import authpb
from tests.campaigns.comparison.memory import limited, own_cgroup
from tests.campaigns.isolation import bad_client, good_client
from tests.campaigns.isolation.bad_client import BadClient, Target
from tests.campaigns.isolation.good_client import GoodClient
from tests.campaigns.isolation.heavy_client import HeavyClient
from tests.harness.costs import cpu_seconds, forget_peak, peak_mib, resident_mib
from tests.harness.deployment import PREFIX, Deployment, deployed
from tests.harness.grpc_client import Client, connect
from tests.harness.programs import command
from tests.harness.servers import Server, start_proxy

PASSWORD: Final = "on loopback only"
MEMBER_FLAGS: Final = ("--bcrypt-cost=4", "--auto-compaction-retention=1m", "--snapshot-count=5000")
#: What the run may add to each process: to its peak memory, to its descriptors at the end, and to its log.
MEMORY_GROWTH_MIB: Final = 512
DESCRIPTOR_GROWTH: Final = 40
LOG_BYTES: Final = 64 * 1024
LOG_BYTES_PER_SECOND: Final = 1024
#: How long the servers have to close the connections of the bad client once it has left.
_SETTLING_SECONDS: Final = 20.0
_LONGEST_PAUSE_SECONDS: Final = 3.0
_SHOWN_LATENCY_SECONDS: Final = 0.5
_PROGRESS_SECONDS: Final = 60.0
_HTTP_FLAG: Final = "--listen-client-http-urls=https://"


class Usage:
    """The memory, descriptors and log size of one process, compared with their values at the start."""

    def __init__(self, name: str, server: Server) -> None:
        self.name = name
        self.process = server.process
        self._pid = server.process.pid
        forget_peak(self._pid)
        self._first_mib, self._first_descriptors = resident_mib(self._pid), self._descriptors()
        self._first_log_bytes = self.process.log_path.stat().st_size

    def _descriptors(self) -> int:
        return psutil.Process(self._pid).num_fds()

    def _log_bytes(self) -> int:
        return self.process.log_path.stat().st_size - self._first_log_bytes

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._pid)

    def has_exited(self) -> bool:
        return not psutil.pid_exists(self._pid) or psutil.Process(self._pid).status() == psutil.STATUS_ZOMBIE

    def has_settled(self) -> bool:
        return self._descriptors() <= self._first_descriptors + DESCRIPTOR_GROWTH

    def problems(self, seconds: float) -> list[str]:
        """Return the bounds that the process has exceeded in a run of `seconds`."""
        exceeded = {
            "its memory grew too much": peak_mib(self._pid) - self._first_mib > MEMORY_GROWTH_MIB,
            "its descriptors stay open": not self.has_settled(),
            "its log grew too much": self._log_bytes() > LOG_BYTES + LOG_BYTES_PER_SECOND * seconds,
            "it logged a bug": "this is a bug in dualmode" in self.process.log_path.read_text(errors="replace"),
        }
        return [f"{self.name}: {problem}" for problem, is_exceeded in exceeded.items() if is_exceeded]

    def __str__(self) -> str:
        return (
            f"{self.name}: memory {self._first_mib:.0f} -> {resident_mib(self._pid):.0f} MiB "
            f"(peak {peak_mib(self._pid):.0f}), descriptors {self._first_descriptors} -> {self._descriptors()}, "
            f"log +{self._log_bytes() / 1024:.0f} KiB"
        )


@dataclass(frozen=True)
class Plan:
    """The parameters of a run. It lasts `seconds`, and at least until every misbehaviour has reached every target."""

    seconds: float
    seed: int
    #: A program as `tests.harness.programs` names it. The proxy is always dualmode.
    program: str = "dualmode"
    #: The average CPU use of the servers and this process, above which the bad client pauses.
    cores: float = 0.6
    targets: Sequence[str] = ("leader", "follower", "proxy")
    flags: Sequence[str] = ()
    #: Whether `HeavyClient` replaces the bad client.
    is_heavy: bool = False
    #: The real memory limit of each dualmode process, or 0 for none.
    limit_mib: int = 0


def run(directory: Path, plan: Plan, show: Callable[[str], None]) -> list[str]:
    """Run `plan`, pass each line of the report to `show`, and return the problems."""
    with contextlib.ExitStack() as stack:
        flags = (*MEMBER_FLAGS, *plan.flags)
        launcher = stack.enter_context(_launcher(directory, plan.limit_mib))
        program = launcher if plan.program == "dualmode" else plan.program
        deployment = stack.enter_context(deployed([program] * 3, directory, flags, client_is_root=True))
        _add_users_and_keys(deployment)
        leader, (follower, other) = deployment.leader(), deployment.followers()
        proxy = stack.enter_context(_proxy(deployment, directory, leader, launcher))
        nodes = {"leader": leader, "follower": follower, "other follower": other, "proxy": proxy}
        clients = [GoodClient(name, _logged_in(nodes[name], "good")) for name in ("leader", "follower", "proxy")]
        usages = [Usage(name, server) for name, server in nodes.items()]
        logins = stack.enter_context(Client(leader.target, leader.tls))
        targets = [_target(name, nodes[name]) for name in plan.targets]
        # This certificate names no user, so that a call without a token is anonymous.
        context = deployment.tls.without_user().client_context()
        arguments = (plan.seed, context, targets, lambda: _fresh_token(logins))
        bad = HeavyClient(*arguments, deployment.tls.client_context()) if plan.is_heavy else BadClient(*arguments)
        changes, began = _leader_changes(deployment), time.monotonic()
        with contextlib.ExitStack() as running:
            for client in clients:
                running.enter_context(client.running())
            running.callback(bad.close)
            _misbehave(plan, bad, usages, clients, show)
            bad.close()
            deadline = time.monotonic() + _SETTLING_SECONDS
            while not all(usage.has_settled() for usage in usages) and time.monotonic() < deadline:
                time.sleep(0.1)
        elections = _leader_changes(deployment) - changes
        for line in (*map(_summary, clients), f"elections: {elections:g}", *map(str, usages)):
            show(line)
        return [
            *(f"the client of the {client.name}: {error}" for client in clients for error in client.errors[:5]),
            *([f"{elections:g} elections"] if elections else []),
            *(problem for usage in usages for problem in usage.problems(time.monotonic() - began)),
        ]


def _misbehave(
    plan: Plan, bad: BadClient, usages: list[Usage], clients: list[GoodClient], show: Callable[[str], None]
) -> None:
    """Let the bad client take its steps, pausing to stay within the plan's CPU use."""

    def used_seconds() -> float:
        return time.process_time() + sum(usage.cpu_seconds() for usage in usages)

    began, used_before, shown_at, errors = time.monotonic(), used_seconds(), time.monotonic(), 0
    while time.monotonic() - began < plan.seconds or bad.done.total() < bad.round_steps:
        counts = [len(client.latencies_seconds) for client in clients]
        step = bad.step()
        if dead := [usage.name for usage in usages if usage.has_exited()]:
            raise RuntimeError(f"{time.monotonic() - began:.0f} s: after {step}: the {dead[0]} has exited")
        owed_seconds = (used_seconds() - used_before) / plan.cores - (time.monotonic() - began)
        time.sleep(min(max(owed_seconds, 0), _LONGEST_PAUSE_SECONDS))
        recent = (client.latencies_seconds[count:] for client, count in zip(clients, counts, strict=True))
        longest = max(itertools.chain([0.0], *recent))
        earlier_errors, errors = errors, sum(len(client.errors) for client in clients)
        if errors > earlier_errors or longest > _SHOWN_LATENCY_SECONDS:
            show(f"{time.monotonic() - began:.0f} s: after {step}: longest call {longest:.1f} s, {errors} errors")
        if time.monotonic() - shown_at >= _PROGRESS_SECONDS:
            shown_at = time.monotonic()
            memory = ", ".join(f"{resident_mib(usage.process.pid):.0f}" for usage in usages)
            show(f"{shown_at - began:.0f} s: {bad.done.total()} steps, {errors} errors, memory {memory} MiB")
    seconds = time.monotonic() - began
    show(f"{bad.done.total()} steps in {seconds:.0f} s, on {(used_seconds() - used_before) / seconds:.2f} cores")


def _summary(client: GoodClient) -> str:
    ordered = sorted(client.latencies_seconds)
    p50, p99, longest = (1000 * ordered[int(share * (len(ordered) - 1))] for share in (0.5, 0.99, 1))
    return (
        f"client of the {client.name}: {len(ordered)} calls, {len(client.errors)} errors, "
        f"p50 {p50:.1f} ms, p99 {p99:.1f} ms, longest {longest:.0f} ms"
    )


def _leader_changes(deployment: Deployment) -> float:
    return max(deployment.metric(member, "etcd_server_leader_changes_seen_total") for member in deployment.members)


def _add_users_and_keys(deployment: Deployment) -> None:
    with connect(deployment.leader()) as root:
        for name, prefix in (("good", PREFIX), ("bad", bad_client.PREFIX)):
            keys = authpb.Permission(permType=authpb.Permission.READWRITE, key=prefix, range_end=prefix[:-1] + b"0")
            root.UserAdd(name=name, password=PASSWORD)
            root.RoleAdd(name=name)
            root.RoleGrantPermission(name=name, perm=keys)
            root.UserGrantRole(user=name, role=name)
        for key in (*good_client.LARGE_KEYS, *bad_client.LARGE_KEYS):
            root.Put(key=key, value=bad_client.LARGE_VALUE)


@contextlib.contextmanager
def _launcher(directory: Path, limit_mib: int) -> Iterator[str]:
    """Provide a program that runs dualmode, each process in a cgroup of its own if there is a limit."""
    if not limit_mib:
        yield "dualmode"
        return
    if (parent := own_cgroup()) is None:
        raise RuntimeError("cannot limit memory: this needs the memory controller of cgroup v1")
    with limited(parent, limit_mib) as program:
        script = directory / "dualmode-limited"
        script.write_text(f'#!/bin/sh\nexec {shlex.join([*program.wrapper, *command("dualmode")])} "$@"\n')
        script.chmod(0o755)
        yield str(script)


def _proxy(deployment: Deployment, directory: Path, member: Server, program: str) -> Server:
    flags = (*deployment.tls.without_user().client_flags(),)
    return start_proxy(directory, member.url, deployment.tls, flags=flags, program=command(program))


def _logged_in(server: Server, user: str) -> Client:
    return connect(server).log_in(user, PASSWORD)


def _fresh_token(client: Client) -> str:
    """Log the bad client in, or return its last token if its own misbehaviour has stalled the cluster."""
    with contextlib.suppress(grpc.RpcError):
        client.log_in("bad", PASSWORD)
    return client.token


def _target(name: str, server: Server) -> Target:
    """Return a server's addresses. etcd may serve JSON on a port of its own."""
    own = [flag.removeprefix(_HTTP_FLAG) for flag in server.process.command if flag.startswith(_HTTP_FLAG)]
    return Target(name, server.target, own[0] if own else server.target)
