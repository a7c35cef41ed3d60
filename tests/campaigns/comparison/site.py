"""The processes of one day on one program: its members, and the path from the clients to them."""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager, AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import httpx
import psutil

from tests.campaigns.comparison.balancers import BALANCERS
from tests.campaigns.comparison.bridge import Bridge, Replies
from tests.campaigns.comparison.clients import CLIENTS, Access
from tests.campaigns.comparison.days import PROXIES, Settings
from tests.campaigns.comparison.meter import IdleClock, Meter
from tests.campaigns.comparison.outcomes import CallError, Outcome
from tests.campaigns.comparison.programs import Program
from tests.campaigns.comparison.timeouts import Watchdog, within
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.costs import stalled_seconds
from tests.harness.processes import ServerProcess, free_port, is_listening
from tests.harness.programs import has_flag
from tests.harness.servers import Server, make_proxy

#: Longer than a write takes on a busy machine, and shorter than a member's own timeout.
_ATTEMPT_SECONDS: Final = 3
#: Less waiting for processors and disks cannot explain a finding, which takes several delays of 100 ms or more.
_BUSY_SECONDS: Final = 0.5


class Site:
    """A deployment, and the state of the step that is running on it.

    On etcd's side, clients bypass `dualmode proxy`, which must serve whatever etcd itself serves.
    """

    def __init__(
        self, settings: Settings, program: Program, etcd: Path, cluster: Cluster, bridge: Bridge, idle_clock: IdleClock
    ) -> None:
        self._idle_clock = idle_clock
        self.settings, self.cluster, self.program, self._bridge = settings, cluster, program, bridge
        self.etcd = etcd
        is_etcd = program.source is None or settings.etcd_members
        command = str(etcd) if is_etcd else (*program.command, "member")
        self.members = [cluster.prepare(f"m{number}", command) for number in range(1, settings.members + 1)]
        self.is_unattended = settings.unattended and not is_etcd
        self.has_http_proxy = settings.has_http_proxy and program.source is not None
        #: The proxy or the load balancer, if there is one.
        self.front: ServerProcess | None = None
        #: The proxies of real applications, by how their clients log in: "password" or "certificate".
        self.application_proxies: dict[str, Server] = {}
        self._targets: dict[str, list[str]] = {}
        self._user = ""
        self._watchdog = Watchdog(settings.timeout_seconds)
        self._is_etcd = is_etcd
        self._stalled_seconds = stalled_seconds()

    def begin_step(self, prefix: bytes, stack: AsyncExitStack, has_faults: bool = True) -> None:
        """Start a step whose keys have `prefix`, and whose clients are closed with `stack`."""
        # A JWT's expiry is rounded down to a second.
        self._valid_seconds = 0 if has_faults else self.settings.token_seconds - 1
        self.prefix, self.stack, self.outcome = prefix, stack, Outcome()
        self.start_measuring()

    def start_measuring(self) -> None:
        """Exclude what the step has done so far from its cost."""
        self.meter = Meter(self.pids(), self._idle_clock)

    def pids(self) -> dict[str, list[int]]:
        """Return the live processes of the program under test, by role."""
        pids = {"members": [] if self.settings.etcd_members else list(self.cluster.pids().values())}
        if self.front and self.front.is_alive and self.settings.path in PROXIES:
            pids["proxy"] = [self.front.pid, *(child.pid for child in psutil.Process(self.front.pid).children(True))]
        return {role: group for role, group in pids.items() if group}

    # --- Starting ----------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start all processes, and wait until clients are served. The processes end with the PID namespace."""
        self.cluster.flags = self._member_flags(self._is_etcd)
        self.launch(*self.members)
        await self.wait_until_serving(*self.members)
        if self.settings.tokens:
            await asyncio.to_thread(self.cluster.add_user, "app", b"/")
            await asyncio.to_thread(self.cluster.enable_authentication)
            self._user = "app"
            await self.wait_until_serving(*self.members)
        grpc_targets, json_targets = [await self._delayed(group) for group in await self._start_front()]
        self._targets = {"go": grpc_targets, "grpcio": grpc_targets, "json": json_targets}
        await self.wait_for_path()
        self._stalled_seconds = stalled_seconds()  # Members that start together always compete for processors.

    def launch(self, *members: ClusterMember) -> None:
        """Start members with the command that they always have, without waiting for them."""
        for member in members:
            self.cluster.launch(member, None if self.is_unattended else self.cluster.initial_cluster(), "new")

    def kill(self, *members: ClusterMember) -> None:
        """Kill members with SIGKILL."""
        for member in members:
            self.cluster.kill(member.name)

    def _size_flags(self) -> list[str]:
        mib = self.settings.request_limit_mib
        return [f"--max-request-bytes={mib << 20}"] if mib else []

    def _member_flags(self, is_etcd: bool) -> tuple[str, ...]:
        settings = self.settings
        flags = ["--bcrypt-cost=4", "--quota-backend-bytes=8000000000", f"--election-timeout={settings.election_ms}"]
        flags += self._size_flags()
        if settings.short_history:
            flags += ["--auto-compaction-retention=2m", "--snapshot-count=2000"]
        else:
            flags += ["--auto-compaction-mode=revision", "--auto-compaction-retention=10000"]
        if settings.progress_seconds:
            flag = "--experimental-watch-progress-notify-interval"
            if is_etcd and not has_flag(str(self.etcd), flag):
                flag = "--watch-progress-notify-interval"
            flags += [f"{flag}={settings.progress_seconds}s"]
        if settings.tokens == "simple":
            flags += [f"--auth-token-ttl={settings.token_seconds}"]
        elif settings.tokens == "jwt":
            key = self.cluster.directory / "jwt.key"
            key.write_text(secrets.token_hex())
            flags += [f"--auth-token=jwt,priv-key={key},sign-method=HS256,ttl={settings.token_seconds}s"]
        if settings.requests_per_second and not is_etcd:
            flags += [f"--max-requests-per-second={settings.requests_per_second}"]
        if settings.memory_limit_mib and not is_etcd:
            flags += [f"--memory-limit-bytes={settings.memory_limit_mib << 20}"]
        if self.is_unattended:
            hosts = ",".join(member.peer_url.partition("//")[2] for member in self.members)
            flags += [f"--cluster-hosts={hosts}", f"--cluster-size={settings.members}"]
            flags += [] if settings.tls else ["--cluster-allow-insecure-peers"]
        return tuple(flags)

    async def _start_front(self) -> list[list[str]]:
        """Start the proxy or the balancer, and return the addresses for gRPC and those for JSON."""
        path, directory = self.settings.path, self.cluster.directory
        targets = [member.target for member in self.members]
        if path in BALANCERS:
            ports = [free_port(), free_port()]
            command = BALANCERS[path](directory, ports, targets, self.cluster.tls)
        elif path in PROXIES and self.program.source:
            ports = [free_port()] * 2
            command = [*self.program.command, "proxy", *PROXIES[path], *self._proxy_flags(ports[0])]
        else:
            return [targets, targets]
        self.front = ServerProcess(path, command, directory, partial(is_listening, ports[0]))
        self.front.launch()
        await asyncio.to_thread(self.front.wait_ready, self.settings.timeout_seconds)
        return [[f"127.0.0.1:{port}"] for port in ports]

    def _proxy_flags(self, port: int) -> list[str]:
        if self.settings.path == "tcp":
            return [f"--listen-addr=127.0.0.1:{port}", f"--endpoints={self.cluster.endpoints()}"]
        tls = self.cluster.tls
        self._proxy_url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        return [
            f"--listen-client-urls={self._proxy_url}",
            f"--endpoints={','.join(member.url for member in self.members)}",
            f"--data-dir={self.cluster.directory / 'proxy-data'}",
            "--proxy-dial-timeout=10000",
            *(self._size_flags() if self.settings.path == "namespace" else ()),
            *((*tls.server_flags(), *tls.client_flags()) if tls else ()),
        ]

    def make_proxy(self, name: str, *flags: str, credentials: str = "") -> Server:
        """Return a further proxy with mutual TLS, not yet started. `credentials` is its `--user-credentials`."""
        directory, tls = self.cluster.directory, self.cluster.tls
        if credentials:
            (directory / f"{name}.credentials").write_text(credentials)
            flags += (f"--user-credentials={directory / name}.credentials",)
        endpoints = ",".join(member.url for member in self.members)
        return make_proxy(directory, endpoints, tls, name, (*tls.client_flags(), *flags), program=self.program.command)

    def application_targets(self, login: str) -> list[str]:
        """Return the addresses for an application that logs in with a "password" or a "certificate"."""
        servers = [self.application_proxies[login]] if self.application_proxies else self.members
        return [server.target for server in servers]

    async def _delayed(self, targets: list[str]) -> list[str]:
        async def relay(target: str) -> str:
            with self._bridge.command("relay", Endpoints=[target], DelayMs=self.settings.round_trip_ms // 2) as replies:
                return (await replies.receive()).decode()

        return [await relay(target) for target in targets] if self.settings.round_trip_ms else targets

    # --- Clients -----------------------------------------------------------------------------------------------

    async def reader(self, kind: str = "grpcio", user: str = "") -> Any:
        """Return a new client of the day's path."""
        return await self._client(kind, self._targets[kind], user)

    async def writer(self, kind: str = "grpcio", user: str = "") -> Any:
        """Return a new client of the day's path, or of the members if that path is read-only."""
        if self.settings.path == "read-only":
            return await self._client(kind, [member.target for member in self.members], user)
        return await self.reader(kind, user)

    async def direct(self, member: ClusterMember) -> Any:
        """Return a new client of one member."""
        return await self._client("grpcio", [member.target], "")

    def targets(self, kind: str) -> list[str]:
        """Return the addresses of the day's path for a kind of client."""
        return self._targets[kind]

    def go_session(self, targets: Sequence[str], user: str, key: bytes) -> AbstractContextManager[Replies]:
        """Run a Go client that keeps a lease alive and watches `key`, for the duration of the block."""
        fields = {"Endpoints": targets, "User": user, "Password": user and f"{user}-password"}
        if tls := self.cluster.tls:
            fields |= {"CA": tls.authority, "Cert": tls.client_certificate, "Key": tls.client_key}
        return self._bridge.command("session", key, **fields)

    async def _client(self, kind: str, targets: list[str], user: str) -> Any:
        user = self._user and (user or self._user)
        access = Access(targets, self.cluster.tls, user, self._watchdog, self._valid_seconds)
        client = CLIENTS[kind](access, self._bridge, self.stack)
        await client.open()
        return client

    async def together(self, calls: Iterable[Awaitable[Any]]) -> None:
        """Run `calls` concurrently, and record each failure."""

        async def record(call: Awaitable[Any]) -> None:
            with self.outcome.recording():
                await call

        async with asyncio.TaskGroup() as tasks:
            for call in calls:
                tasks.create_task(record(call))

    async def retried(self, kind: str, attempt: Callable[..., Awaitable[Any]], *arguments: Any, **fields: Any) -> Any:
        """Repeat a call until it succeeds, and return its result. Raises a `CallError` of `kind` after the timeout."""
        began = time.monotonic()
        while True:
            try:
                async with within(_ATTEMPT_SECONDS + (time.monotonic() - began) / 4, "the attempt"):
                    return await attempt(*arguments, **fields)
            except CallError as error:
                if time.monotonic() - began > self.settings.timeout_seconds:
                    raise CallError(kind, error.detail or error.kind) from None
            await asyncio.sleep(0.1)

    # --- Observing ---------------------------------------------------------------------------------------------

    @property
    def may_be_slowed(self) -> bool:
        """Whether the disk is slow by design, or the kernel cannot rule out a busy machine since the start."""
        before, now = self._stalled_seconds, stalled_seconds()
        return (
            bool(self.settings.disk_reads_per_second) or before is None or now is None or now - before >= _BUSY_SECONDS
        )

    async def wait_until_serving(self, *members: ClusterMember) -> None:
        """Wait until each member accepts a write. Raises `CallError` with the member's own reason if one does not."""

        async def write(member: ClusterMember, client: Any) -> Any:
            return member.running.is_alive and await client.call("Put", key=b"/probe")

        kind = "a member does not serve"
        for member in members:
            try:
                has_served = await self.retried(kind, write, member, await self.direct(member))
            except CallError as error:
                raise CallError(kind, f"it waits: {await self._page(member, '/readyz')} ({error.detail})") from None
            if not has_served:
                raise CallError(kind, "it exits")

    async def wait_for_path(self) -> None:
        """Wait until the day's path serves a linearizable read."""
        await self.retried("the path does not serve", (await self.reader()).call, "Range", key=b"/probe")

    async def metric(self, member: ClusterMember, name: str) -> float | None:
        """Return the value of an unlabelled metric, or None if it is missing."""
        found = re.search(rf"^{name} (\S+)$", await self._page(member, "/metrics"), re.MULTILINE)
        return float(found[1]) if found else None

    async def member_in_use(self, proxy_url: str = "") -> ClusterMember:
        """Return the member whose failure affects clients most: the proxy's endpoint, or else the leader."""

        async def find() -> ClusterMember:
            if proxy_url or self.has_http_proxy:
                page = await asyncio.to_thread(self.cluster.http.get, f"{proxy_url or self._proxy_url}/proxy/endpoints")
                urls = [one["endpoint"] for one in page.json()["endpoints"] if one["in_use"]]
            else:
                urls = [member.url for member in self.members if await self.metric(member, "etcd_server_is_leader")]
            if not urls:
                raise CallError("none was found")
            return next(member for member in self.members if member.url in urls)

        return await self.retried("no member is in use", find)

    async def _page(self, member: ClusterMember, path: str) -> str:
        try:
            response = await asyncio.to_thread(self.cluster.http.get, f"http://127.0.0.1:{member.metrics_port}{path}")
        except httpx.TransportError:
            return ""
        return response.text.strip()
