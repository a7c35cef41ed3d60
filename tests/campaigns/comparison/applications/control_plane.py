"""A Kubernetes control plane with workloads, through a killed leader, a rolling restart and a restore."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from functools import partial
from typing import Any, Final

import click

from tests.campaigns.comparison import events
from tests.campaigns.comparison.applications import recoveries
from tests.campaigns.comparison.applications.kubelets import Api, run_kubelets
from tests.campaigns.comparison.applications.kubernetes import ApiServer
from tests.campaigns.comparison.applications.processes import Supervised, root_certificates
from tests.campaigns.comparison.applications.scene import Scene
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.harness.grpc_client import Client

_API_SERVER_FLAGS: Final = (
    *("--etcd-compaction-interval=40s", "--event-ttl=45s", "--lease-reuse-duration-seconds=5"),
    # The server then renews a leased key. It only stores this address, to which the namespace has no route.
    *("--advertise-address=192.0.2.1", "--endpoint-reconciler-type=lease"),
)
#: These programs exit if they lose their lease, and must outlast a restore.
_CONTROLLER_FLAGS: Final = (
    "--secure-port=0",
    "--leader-elect-lease-duration=120s",
    "--leader-elect-renew-deadline=110s",
)
_NAMESPACES: Final = ("shop", "blog", "wiki")
_DEPLOYMENTS: Final = ("front", "back")
_REPLICAS: Final = 10
_WIDGETS: Final = 30
_WRITTEN: Final = "/api/v1/namespaces/default/configmaps"
#: The prefix in the store of each collection whose lists are checked.
_PREFIXES: Final = {
    "/api/v1/pods": b"/registry/pods/",
    "/api/v1/configmaps": b"/registry/configmaps/",
    "/apis/apps/v1/replicasets": b"/registry/replicasets/",
    "/apis/example.com/v1/widgets": b"/registry/example.com/widgets/",
}

#: The revision of a list, and that of each object by its namespace and name.
Listed = tuple[int, dict[str, int]]


async def kubernetes_workload(scene: Scene) -> None:
    """Run controllers, a scheduler and workloads on the scene's API server. Other applications only stand by."""
    server = next((one for one in scene.running if isinstance(one, ApiServer)), None)
    if server is None:
        await recoveries.everything_lost(scene)
        return
    async with _running(scene, server) as plane:
        async with plane.writing():
            await plane.work_quietly()
            await plane.survive_failures()
        await plane.check_writes()
        await plane.survive_restore()


async def quiet_workload(scene: Scene, server: ApiServer) -> None:
    """Run the part of the workload that has no faults, and leave its cost in the site's outcome."""
    async with _running(scene, server) as plane:
        async with plane.writing():
            await plane.work_quietly()
        await plane.check_writes()


@asynccontextmanager
async def _running(scene: Scene, server: ApiServer) -> AsyncIterator[_ControlPlane]:
    """Add controllers, a scheduler and kubelets to `server`. Raises the first `CallError` of the block or of them."""
    await server.stop()
    server.add_flags(*_API_SERVER_FLAGS)
    await scene.use()
    _start_controllers(scene.site, server)
    plane = _ControlPlane(scene, server)
    try:
        async with _in_background(run_kubelets(plane.api)):
            yield plane
    except* CallError as failures:
        error = failures
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        raise error from None


@asynccontextmanager
async def _in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(work)
        yield
        task.cancel()


def _start_controllers(site: Site, server: ApiServer) -> None:
    cluster = {"server": str(server.http.base_url), "certificate-authority": str(site.cluster.tls.authority)}
    configuration = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": server.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (path := server.directory / "kubeconfig").write_text(json.dumps(configuration))
    for name, *flags in (("kube-controller-manager", "--node-monitor-grace-period=120s"), ("kube-scheduler",)):
        process = Supervised(site, name, [name, f"--kubeconfig={path}", *_CONTROLLER_FLAGS, *flags])
        process.keep_running()
        site.stack.callback(process.kill)


def _pod(name: str, version: int, restart_policy: str = "Always") -> Any:
    spec = {"containers": [{"name": name, "image": f"example.com/{name}:{version}"}], "restartPolicy": restart_policy}
    return {"metadata": {"labels": {"app": name}}, "spec": spec}


def _versions(objects: list[Any]) -> dict[str, int]:
    metadata = (one["metadata"] for one in objects)
    return {f"{one['namespace']}/{one['name']}": int(one["resourceVersion"]) for one in metadata}


class _ControlPlane:
    """The workload and its checks, each of which raises `CallError`."""

    def __init__(self, scene: Scene, server: ApiServer) -> None:
        self._scene, self._site, self._server = scene, scene.site, server
        self.api = Api(scene.site, server.http)
        self._namespaces = list(_NAMESPACES)
        self._version = 1
        self._written: set[str] = set()

    def writing(self) -> AbstractAsyncContextManager[None]:
        """Create five objects per second during the block."""
        return _in_background(self._write_steadily())

    async def _write_steadily(self) -> None:
        for number in itertools.count():
            await self.api.create(_WRITTEN, name := f"written-{number}", data={"text": "x" * 1000})
            self._written.add(name)
            await asyncio.sleep(0.2)

    async def work_quietly(self) -> None:
        """Deploy, roll out and delete without any fault, and print what that has cost the store."""
        site, api = self._site, self.api
        site.start_measuring()
        await self._define_widgets()
        for namespace in self._namespaces:
            await self._deploy(namespace)
        await self._until_rolled_out()
        await self._until("a Job does not complete", self._unfinished_jobs)
        early_events = set(_versions(await api.items("/api/v1/events")))
        self._require(early_events, "no Event is stored")
        await self._roll_out()
        await self._check_lists()

        await api.request("DELETE", "/api/v1/namespaces/shop/configmaps/owner")
        await self._until("dependants remain", partial(api.items, "/apis/example.com/v1/namespaces/shop/widgets"))

        async def remaining_events() -> set[str]:
            return early_events & set(_versions(await api.items("/api/v1/events")))

        await self._until("Events do not expire", remaining_events)
        while len(self._namespaces) > 1:
            await api.request("DELETE", f"/api/v1/namespaces/{self._namespaces.pop(0)}")
        await self._until("a namespace is not deleted", self._terminating_namespaces)
        await self._check_lists()
        site.meter.read_time(site.outcome)
        site.meter.read_usage(site.outcome)
        used, seconds = site.outcome.usage["members"], site.outcome.seconds
        cost = f"{used.cpu_seconds:.1f} CPU s in {seconds:.0f} s, and {used.peak_mib:.0f} MiB"
        click.echo(f"{site.program.name}: {cost}", err=True)

    async def survive_failures(self) -> None:
        """Roll out while the leader is dead, and while all members restart. The watch cache must not be rebuilt."""
        site, initializations = self._site, await self._initializations()
        with events.failed(site, await site.member_in_use(), "kill"):
            await self._roll_out()
        await site.wait_until_serving(*site.members)
        await self._begin_rollout()
        for member in site.members:
            await recoveries.restart(self._scene, member)
        await self._until_rolled_out()
        await self._check_lists()
        self._require(await self._initializations() == initializations, "a restart rebuilds the watch cache")
        fallbacks = await self._metric(r'apiserver_watch_cache_consistent_read_total\{[^}]*fallback="true"[^}]*\}')
        self._require(not fallbacks, "a consistent read has bypassed the watch cache", f"{fallbacks:g} times")

    async def check_writes(self) -> None:
        """Check that every acknowledged write exists, and that all members hold the same."""
        lost = self._written - {one["metadata"]["name"] for one in await self.api.items(_WRITTEN)}
        self._require(self._written and not lost, "a write is lost", str(sorted(lost)[:3]))

        def hashes() -> set[tuple[int, int]]:
            tls, found, revision = root_certificates(self._site), set(), 0
            for member in self._site.members:
                with Client(member.target, tls, self._site.settings.timeout_seconds) as client:
                    revision = revision or client.Range(key=b"/").header.revision
                    client.Range(key=b"/")  # The member has then reached that revision.
                    response = client.HashKV(revision=revision)
                    found.add((response.compact_revision, response.hash))
            return found

        async def differing() -> Any:  # A compaction can come between two members' hashes.
            found = await asyncio.to_thread(hashes)
            return found if len(found) > 1 else None

        await self._until("the members' hashes differ", differing)

    async def survive_restore(self) -> None:
        """Restore a backup. The watch cache must be rebuilt, and the controllers must continue without a restart."""
        initializations = await self._initializations()
        await recoveries.everything_lost(self._scene)
        await self._roll_out()
        await self._check_lists()
        await self.check_writes()
        self._require(await self._initializations() > initializations, "the watch cache has outlived a restore")

    # --- The workload ------------------------------------------------------------------------------------------

    async def _define_widgets(self) -> None:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        await self.api.create(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "widgets.example.com", spec=spec
        )

    async def _deploy(self, namespace: str) -> None:
        api, core = self.api, f"/api/v1/namespaces/{namespace}"
        await api.create("/api/v1/namespaces", namespace)
        for name in _DEPLOYMENTS:
            spec = {"replicas": _REPLICAS, "selector": {"matchLabels": {"app": name}}, "template": _pod(name, 1)}
            await api.create(f"/apis/apps/v1/namespaces/{namespace}/deployments", name, spec=spec)
            await api.create(f"{core}/services", name, spec={"selector": {"app": name}, "ports": [{"port": 80}]})
        job = {"completions": 6, "parallelism": 3, "template": _pod("job", 1, "Never")}
        await api.create(f"/apis/batch/v1/namespaces/{namespace}/jobs", "job", spec=job)
        await api.create(f"{core}/configmaps", "owner")
        uid = (await api.request("GET", f"{core}/configmaps/owner"))["metadata"]["uid"]
        owned = {"ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid}]}
        for number in range(_WIDGETS):
            path = f"/apis/example.com/v1/namespaces/{namespace}/widgets"
            await api.create(path, f"widget-{number}", owned, apiVersion="example.com/v1", kind="Widget")

    async def _roll_out(self) -> None:
        await self._begin_rollout()
        await self._until_rolled_out()

    async def _begin_rollout(self) -> None:
        self._version += 1
        for namespace, name in itertools.product(self._namespaces, _DEPLOYMENTS):
            path = f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}"
            await self.api.request("PATCH", path, {"spec": {"template": _pod(name, self._version)}})

    async def _until_rolled_out(self) -> None:
        async def unfinished() -> Any:
            pods = [one for one in await self.api.items("/api/v1/pods") if one["spec"]["restartPolicy"] == "Always"]
            states = [
                (one["spec"]["containers"][0]["image"].rpartition(":")[2], one["status"]["phase"]) for one in pods
            ]
            expected = [(str(self._version), "Running")] * len(self._namespaces) * len(_DEPLOYMENTS) * _REPLICAS
            return None if states == expected else f"{len(states)} pods: {sorted(set(states))}"

        await self._until("a rollout does not finish", unfinished)

    async def _unfinished_jobs(self) -> list[Any]:
        jobs = await self.api.items("/apis/batch/v1/jobs")
        return [job["status"] for job in jobs if "completionTime" not in job["status"]]

    async def _terminating_namespaces(self) -> list[Any]:
        return [
            one["status"] for one in await self.api.items("/api/v1/namespaces") if one["status"]["phase"] != "Active"
        ]

    # --- Checks ------------------------------------------------------------------------------------------------

    async def _check_lists(self) -> None:
        """Compare each kind of list with the store at that list's revision."""
        for (path, prefix), kind in itertools.product(_PREFIXES.items(), (self._whole, self._paged, self._streamed)):
            revision, listed = await kind(path)
            stored = await self._site.retried("the store cannot be read", self._server.stored, prefix, revision)
            differences = sorted(listed.items() ^ stored.items())
            self._require(not differences, "a list differs from the store", f"{path} at {revision}: {differences[:3]}")

    async def _whole(self, path: str) -> Listed:
        response = await self.api.request("GET", path)
        return int(response["metadata"]["resourceVersion"]), _versions(response["items"])

    async def _paged(self, path: str) -> Listed:
        objects, page = [], {"metadata": {"continue": ""}}
        while (token := page["metadata"].get("continue")) or not page.get("kind"):
            page = await self.api.request("GET", path, **{"limit": 25, "continue": token})
            objects += page["items"]
        return int(page["metadata"]["resourceVersion"]), _versions(objects)

    async def _streamed(self, path: str) -> Listed:
        parameters = {
            "sendInitialEvents": "true",
            "resourceVersionMatch": "NotOlderThan",
            "allowWatchBookmarks": "true",
        }

        async def attempt() -> Listed:
            objects = []
            async with aclosing(self.api.watch(path, **parameters)) as stream:
                async for kind, one in stream:
                    if kind == "BOOKMARK":
                        return int(one["metadata"]["resourceVersion"]), _versions(objects)
                    objects.append(one)
            raise CallError("the stream ends before its bookmark", str(objects[-1:]))

        return await self._site.retried("a list cannot be streamed", attempt)

    async def _initializations(self) -> float:
        count = await self._metric(r"apiserver_watch_cache_initializations_total\{[^}]*\}")
        self._require(count, "the API server does not count its watch caches")
        return count

    async def _metric(self, pattern: str) -> float:
        text = (await self._server.http.get("/metrics", timeout=self._site.settings.timeout_seconds)).text
        return sum(map(float, re.findall(rf"^{pattern} (\S+)$", text, re.MULTILINE)))

    async def _until(self, failure: str, remaining: Callable[[], Awaitable[Any]]) -> None:
        """Wait until `remaining` returns nothing."""
        deadline = asyncio.get_running_loop().time() + 2 * self._site.settings.timeout_seconds
        while left := await remaining():
            self._require(asyncio.get_running_loop().time() < deadline, failure, str(left)[:300])
            await asyncio.sleep(1)

    def _require(self, condition: object, failure: str, detail: str = "") -> None:
        if not condition:
            raise CallError(failure, detail)
