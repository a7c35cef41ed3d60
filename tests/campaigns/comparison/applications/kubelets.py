"""A client of the Kubernetes API, and kubelets that report their pods as running without starting anything."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

import httpx

from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site

NODES: Final = [f"node-{number}" for number in range(20)]
_LEASES: Final = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_RENEWAL_SECONDS: Final = 10
_REQUEST_SECONDS: Final = 20
#: A repeated request finds its own work done, and a kubelet's can find its pod gone.
_ALREADY_DONE: Final = {"POST": (409,), "DELETE": (404, 409), "PATCH": (404,)}


class Api:
    """An administrator's requests, each of which is repeated until it succeeds."""

    def __init__(self, site: Site, http: httpx.AsyncClient) -> None:
        self._site, self._http = site, http

    async def request(self, method: str, path: str, body: Any = None, **parameters: Any) -> Any:
        """Return the object in the response, or None if the request had already taken effect. Raises `CallError`."""
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}

        async def attempt() -> Any:
            try:
                response = await self._http.request(
                    method, path, json=body, params=parameters, headers=headers, timeout=_REQUEST_SECONDS
                )
            except httpx.TransportError as error:
                raise CallError("no response", repr(error)) from None
            if response.status_code in _ALREADY_DONE.get(method, ()):
                return None
            if response.is_error:
                raise CallError("an error", f"{method} {path}: {response.status_code} {response.text[:300]}")
            return response.json()

        return await self._site.retried("Kubernetes does not serve", attempt)

    async def create(self, path: str, name: str, metadata: Any = None, **fields: Any) -> Any:
        """Create an object in the collection at `path`, as `request` does."""
        return await self.request("POST", path, {"metadata": {"name": name, **(metadata or {})}, **fields})

    async def items(self, path: str) -> list[Any]:
        """Return the objects of a collection."""
        return (await self.request("GET", path))["items"]

    async def watch(self, path: str, **parameters: Any) -> AsyncIterator[tuple[str, Any]]:
        """Yield the type and the object of each event, beginning with the existing objects, until the watch ends."""
        with suppress(httpx.TransportError):
            async with self._http.stream("GET", path, params={"watch": "true", **parameters}, timeout=None) as response:
                if response.is_success:
                    async for line in response.aiter_lines():
                        event = json.loads(line)
                        yield event["type"], event["object"]


async def run_kubelets(api: Api) -> None:
    """Register the nodes, renew their leases and report on their pods, until cancelled."""
    capacity = {"cpu": "64", "memory": "256Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": _now(), "lastTransitionTime": _now()}
    for name in NODES:
        await api.create("/api/v1/nodes", name, status={"capacity": capacity, "conditions": [ready]})
        # The node controller ignores all renewals of a lease that it has first seen without a time.
        spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": _now()}
        await api.create(_LEASES, name, spec=spec)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_follow_pods(api))
        while True:
            for name in NODES:
                await api.request("PATCH", f"{_LEASES}/{name}", {"spec": {"renewTime": _now()}})
                await asyncio.sleep(_RENEWAL_SECONDS / len(NODES))


async def _follow_pods(api: Api) -> None:
    while True:
        async for kind, pod in api.watch("/api/v1/pods"):
            if kind in ("ADDED", "MODIFIED") and pod["spec"].get("nodeName"):
                await _report(api, pod)
        await asyncio.sleep(0.5)


async def _report(api: Api, pod: Any) -> None:
    metadata, phase = pod["metadata"], pod["status"]["phase"]
    path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
    if "deletionTimestamp" in metadata:
        if phase in ("Pending", "Running"):
            await api.request("PATCH", f"{path}/status", {"status": {"phase": "Failed"}})
        elif metadata.get("deletionGracePeriodSeconds"):
            await api.request("DELETE", path, gracePeriodSeconds=0)
    elif phase == "Pending":
        is_job = pod["spec"]["restartPolicy"] == "Never"
        conditions = [{"type": "Ready", "status": str(not is_job), "lastTransitionTime": _now()}]
        status = {"phase": "Succeeded" if is_job else "Running", "conditions": conditions, "podIP": "192.0.2.2"}
        await api.request("PATCH", f"{path}/status", {"status": status})


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
