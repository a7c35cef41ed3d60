"""kube-apiserver: what it serves from its watch cache agrees with the store."""

from __future__ import annotations

import asyncio
import secrets
import shutil
from typing import Any, Final

import grpc
import httpx

from tests.campaigns.comparison.applications.application import Application
from tests.campaigns.comparison.applications.processes import Supervised, root_certificates
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.harness.grpc_client import Client
from tests.harness.kube_apiserver import api_server_command
from tests.harness.processes import free_port

_OBJECTS: Final = "/api/v1/namespaces/kube-public/configmaps"
_TIMEOUT_SECONDS: Final = 3
_CACHE_READS: Final = 5


class ApiServer(Application):
    """An API server that uses all members as root. The late one is a second server for the same objects."""

    restart_repairs_violation = True
    prefix = "/registry/configmaps/kube-public/"

    def __init__(self, site: Site, name: str, is_late: bool) -> None:
        super().__init__(site, name, is_late)
        port, tls = free_port(), root_certificates(site)
        #: An administrator's.
        self.token = secrets.token_hex()
        urls = [f"https://{target}" for target in site.application_targets("certificate")]
        command = api_server_command("kube-apiserver", urls, tls, self.directory, port, self.token)
        self._process = Supervised(site, name, command)
        #: An administrator's client.
        self.http = httpx.AsyncClient(
            base_url=f"https://127.0.0.1:{port}",
            verify=tls.client_context(),
            headers={"Authorization": f"Bearer {self.token}"},
            timeout=_TIMEOUT_SECONDS,
            trust_env=False,
        )
        self._members = list(site.members)
        self._violation = ""

    @classmethod
    def missing(cls) -> str:
        """Return what this machine lacks to run the API server, or an empty string."""
        is_complete = all(map(shutil.which, ("kube-apiserver", "kube-controller-manager", "kube-scheduler")))
        return "" if is_complete else "needs the programs of conda-forge's kubernetes-server=1.34 on the PATH"

    def add_flags(self, *flags: str) -> None:
        """Override flags from the next start on."""
        self._process.command += flags

    async def start(self) -> None:
        """Start the API server."""
        self._process.keep_running()

    async def problem(self) -> str:
        """Create an object, wait until the watch cache has it, and compare the cache with the store."""
        try:
            created = await self.http.post(_OBJECTS, json={"metadata": {"generateName": "object-"}})
            name = created.raise_for_status().json()["metadata"]["name"]
            for _ in range(_CACHE_READS):
                revision, cached = await self._cached()
                if name in cached:
                    break
                await asyncio.sleep(0.1)
            else:
                return "its watch cache lacks a new object"
        except httpx.HTTPStatusError as error:
            return f"it responds with {error.response.status_code}: {error.response.text[:200]}"
        except httpx.TransportError as error:
            return f"it does not respond: {error!r}"
        try:
            stored = await self.stored(self.prefix.encode(), revision)
        except CallError as error:
            return f"{error.kind}: {error.detail}"
        if differences := sorted(cached.items() ^ stored.items()):
            self._violation = f"its watch cache differs from the store at revision {revision} in {differences[:3]}"
            return self._violation
        return ""

    async def violation(self) -> str:
        """Report a difference that `problem` has found."""
        violation, self._violation = self._violation, ""
        return violation

    async def stop(self) -> None:
        """Kill the API server, which has no data of its own."""
        self._process.kill()

    async def _cached(self) -> tuple[int, dict[str, int]]:
        """Return the revision of the watch cache, and that of each object in it."""
        listed = (await self.http.get(_OBJECTS, params={"resourceVersion": "0"})).raise_for_status().json()
        objects = {item["metadata"]["name"]: int(item["metadata"]["resourceVersion"]) for item in listed["items"]}
        return int(listed["metadata"]["resourceVersion"]), objects

    async def stored(self, prefix: bytes, revision: int) -> dict[str, int]:
        """Return the revision of each key in the store at `revision`, without `prefix`. Raises `CallError`."""

        def read() -> Any:
            with Client(self._members[0].target, root_certificates(self.site), _TIMEOUT_SECONDS) as client:
                return client.Range(key=prefix, range_end=prefix + b"\xff", revision=revision, keys_only=True)

        try:
            found = await asyncio.to_thread(read)
        except grpc.RpcError as error:
            self._members.append(self._members.pop(0))
            raise CallError("the store cannot be read at the cache's revision", error.details()) from None
        return {kv.key.removeprefix(prefix).decode(): kv.mod_revision for kv in found.kvs}
