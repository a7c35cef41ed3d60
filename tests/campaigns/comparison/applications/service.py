"""The example FastAPI service in three instances: all are registered, and exactly one leads."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from typing import ClassVar, Final

import grpc
import httpx

import dualmode
from tests.campaigns.comparison.applications.application import Application
from tests.campaigns.comparison.applications.processes import Supervised, root_certificates
from tests.campaigns.comparison.site import Site
from tests.embed.environments import ROOT, environment
from tests.embed.projects import PACKAGES
from tests.harness.grpc_client import Client
from tests.harness.processes import free_port

#: The TTL of the example's registration and leadership.
TTL_SECONDS: Final = 5
_INSTANCES: Final = 3
_TIMEOUT_SECONDS: Final = 3
#: The cluster serves if a member accepts a write within this time, which is shorter than an outage that costs a lease.
_PROBE_TIMEOUT_SECONDS: Final = 2
#: Shows the client's retries in an instance's log, with the same clock as the members' logs.
_LOGGING: Final = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"timed": {"format": "%(asctime)s %(levelname)s %(message)s"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "timed"}},
    "root": {"level": "INFO", "handlers": ["stderr"]},
}


class Recovery:
    """The bound on the service's recovery: two TTLs from when the cluster serves."""

    def __init__(self) -> None:
        self._due_since: float | None = None

    def is_overdue(self, now: float, is_due: bool) -> bool:
        """Record whether the service fails without an excuse, and return whether it has done so for too long."""
        if not is_due or self._due_since is None:
            self._due_since = now if is_due else None
            return False
        return now - self._due_since > 2 * TTL_SECONDS


class _Instance:
    """One uvicorn process."""

    def __init__(self, service: ExampleService, number: int) -> None:
        site, tls, port = service.site, service.site.cluster.tls, free_port()
        self.name, self.url = f"{service.name}-{number}", f"http://127.0.0.1:{port}/health"
        logging = service.directory / "logging.json"
        logging.write_text(json.dumps(_LOGGING))
        variables = {
            "ETCDCTL_ENDPOINTS": ",".join(site.application_targets("password")),
            "ETCDCTL_CACERT": tls.authority,
            "ETCDCTL_CERT": tls.client_certificate,
            "ETCDCTL_KEY": tls.client_key,
            "ETCDCTL_USER": "app:app-password",
            "NAMESPACE": service.namespace,
            "INSTANCE": self.name,
        }
        command = [
            *("env", *(f"{name}={value}" for name, value in variables.items())),
            *(environment(PACKAGES), "-m", "uvicorn", "service:app", "--port", str(port), "--no-access-log"),
            *("--app-dir", str(ROOT / "examples" / "fastapi_service"), "--log-config", str(logging)),
        ]
        self.process = Supervised(site, self.name, command)

    @property
    def is_importing(self) -> bool:
        """Whether the process has yet to run the service's own code."""
        return "Waiting for application startup" not in self.process.log_since_launch()


class ExampleService(Application):
    """`examples/fastapi_service`. It must recover without a restart, so an instance that exits stays down."""

    settle_seconds: ClassVar[float] = TTL_SECONDS
    may_be_restarted = False

    def __init__(self, site: Site, name: str, is_late: bool) -> None:
        super().__init__(site, name, is_late)
        self.namespace = f"/example/{name}/"
        self.prefix = f"{self.namespace}instances/"
        self._instances = [_Instance(self, number) for number in range(1, _INSTANCES + 1)]
        self._is_started = False
        self._recovery = Recovery()
        self._members = list(site.members)
        self._http = httpx.AsyncClient(trust_env=False, verify=False, timeout=_TIMEOUT_SECONDS)
        tls = site.cluster.tls
        self._etcd = dualmode.AsyncClient(
            *(member.target for member in site.members),
            ca_file=tls.authority,
            cert_file=tls.client_certificate,
            key_file=tls.client_key,
            user="app",
            password="app-password",
            namespace=self.namespace,
            timeout=_TIMEOUT_SECONDS,
        )

    async def start(self) -> None:
        """Start the instances, unless they have been started."""
        if not self._is_started:
            self._is_started, self._recovery = True, Recovery()
            for instance in self._instances:
                instance.process.keep_running()

    async def problem(self) -> str:
        """Return a problem unless the instances report that they work, and the cluster's keys agree."""
        problem, leaders = await self._reports()
        if problem:
            return problem
        try:
            registered = {key.name: key.text for key in await self._etcd.get_prefix("instances/")}
            leader, census = await self._etcd.leader("leader"), await self._etcd.get("census")
        except dualmode.EtcdError as error:
            return f"cannot read the registry: {error}"
        if registered != {f"instances/{instance.name}": "ready" for instance in self._instances}:
            return f"the registry has {registered}"
        if not (leader and census and leader.text == leaders[0] and census.text.endswith(leader.text)):
            return f"{leaders[0]} claims to lead, but the leader is {leader} and the census {census}"
        return ""

    async def violation(self) -> str:
        """Report an instance that has exited, and a problem that lasts for two TTLs while the cluster serves.

        Leaders may overlap briefly after a restore. The simulation checks the fence.
        """
        if not self._is_started:
            return ""
        if exited := [one.name for one in self._instances if not one.process.is_alive]:
            return f"{', '.join(exited)} exited"
        problem, _ = await self._reports()
        is_due = bool(problem) and not any(one.is_importing for one in self._instances)
        is_due = is_due and await asyncio.to_thread(self._is_cluster_serving)
        is_overdue = self._recovery.is_overdue(time.monotonic(), is_due)
        return f"{problem} after the cluster has served for two TTLs" if is_overdue else ""

    async def stop(self) -> None:
        """Shut the instances down gracefully."""
        self._is_started = False
        await asyncio.gather(*(asyncio.to_thread(instance.process.stop) for instance in self._instances))

    async def _reports(self) -> tuple[str, list[str]]:
        """Return what is wrong by the instances' own reports, or an empty string, and the names of those that lead."""
        states = await asyncio.gather(*map(self._state_of, self._instances))
        for instance, state in zip(self._instances, states, strict=True):
            if not state.get("registered"):
                return f"{instance.name} {'is not registered' if state else 'does not serve'}", []
        leaders = [one.name for one, state in zip(self._instances, states, strict=True) if state["leading"]]
        return "" if len(leaders) == 1 else f"{len(leaders)} instances lead", leaders

    def _is_cluster_serving(self) -> bool:
        """Return whether any member accepts a write from another client library. The last one that did is first."""
        for member in self._members:
            client = Client(member.target, root_certificates(self.site), _PROBE_TIMEOUT_SECONDS)
            with client, suppress(grpc.RpcError):
                client.Put(key=b"/probe")
                self._members = [member, *(other for other in self._members if other is not member)]
                return True
        return False

    async def _state_of(self, instance: _Instance) -> dict[str, bool]:
        """Return an instance's health report, or nothing if it has none."""
        with suppress(httpx.HTTPError):
            return (await self._http.get(instance.url)).raise_for_status().json()
        return {}
