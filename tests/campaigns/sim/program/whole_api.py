"""Clients that call the whole unary API through a proxy, checked against the fast mode's reference model.

They enable and disable authentication and raise alarms, so they run instead of the other applications. The model needs
the committed log, which it gets by observing two public methods of the members.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, islice
from typing import Any, Final
from unittest.mock import patch

import httpx
import trio
from google.protobuf.message import Message

from dualmode import AsyncClient
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.raft import EntryType, RawNode
from dualmode.storage.mvcc.store import Store
from tests.campaigns.sim.program.calls import ServerClient, call_once, post_once
from tests.campaigns.sim.program.faults import Faults
from tests.campaigns.sim.program.healthy import run_healthy_phase, settle
from tests.campaigns.sim.program.namespace import Namespace
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import World, spawn, until
from tests.campaigns.sim.reference.accounts import Identity
from tests.campaigns.sim.reference.calls import brief, without_header
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.workload import Send, Workload

_CLIENTS: Final = 5
_MOST_REQUESTS: Final = 600
_STREAMS: Final = ("RangeStream", "LeaseKeepAlive")
#: The methods that a read-only proxy serves whatever the request.
_READS: Final = (
    *("Range", "RangeStream", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Hash", "HashKV"),
    *("Authenticate", "AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList"),
)


@contextmanager
def observed(world: World) -> Iterator[Oracle]:
    """Yield an oracle that follows the log of every member that starts in the block."""
    oracle, committed = Oracle(world.trace, now=lambda: KERNEL.now), {}
    ready, end_batch = RawNode.ready, Store.end_batch

    def observe_ready(node: RawNode) -> Any:
        work = ready(node)
        for entry in work.committed_entries:
            if (known := committed.setdefault(entry.index, entry.data)) != entry.data:
                KERNEL.abort(Violation(f"entry {entry.index} is {entry.data[:200]!r} here, elsewhere {known[:200]!r}"))
            oracle.record_entry(entry.index, entry.data if entry.type == EntryType.NORMAL else b"")
        return work

    def observe_batch(store: Store, *arguments: Any) -> Any:
        commits = end_batch(store, *arguments)
        oracle.record_applied(KERNEL.running.name, store.applied_index, store.revision, store.compacted)
        return commits

    with patch.object(RawNode, "ready", observe_ready), patch.object(Store, "end_batch", observe_batch):
        yield oracle


async def use_whole_api(world: World, oracle: Oracle, faults: Faults) -> None:
    """Run the workload under faults, and then in the healthy cluster, over the same connections."""
    # Each has its own mix of requests. The proxy treats each kind separately, so variety counts for more than depth.
    seed = 100 * world.plan.seed
    drawn = (Workload(oracle, other, has_certificates=False) for other in count(seed + 1))
    workloads = list(islice((one for one in drawn if not one.generator.uses_auth), _CLIENTS - 1))
    focus = world.plan.fork("workload").choice(("accounts", "leases"))
    workloads.append(Workload(oracle, seed, has_certificates=False, focus=focus))
    await until(lambda: world.servers[-1].is_ready)
    end_at = KERNEL.now + world.plan.fault_seconds

    def is_over() -> bool:
        return KERNEL.now > end_at or world.trace.counts["operations"] > _MOST_REQUESTS

    async def run_clients() -> None:
        async with (
            AsyncClient(world.members[0].url) as member,
            AsyncClient(world.servers[-1].url) as proxy,
            httpx.AsyncClient(base_url=world.servers[-1].url, verify=False, trust_env=False) as http,
        ):
            router = _Router(
                world, oracle, partial(call_once, member), partial(call_once, proxy), partial(post_once, http)
            )
            async with trio.open_nursery() as nursery:
                for workload in workloads:
                    nursery.start_soon(workload.run_client, router.send, is_over)
            await settle(world)
            # An idle connection learns of its server's power cut only at the next attempt, which a client would retry.
            for client in (member, proxy):
                with suppress(RpcError, ConnectionError):
                    await call_once(client, "Status", pb.StatusRequest(), Identity())
            oracle.healthy_since = KERNEL.now
            for workload in workloads:
                await workload.run_in_healthy_cluster(router.send)
            await workloads[-1].disable_auth(router.send)
            await workloads[-1].disarm_alarms(router.send)
            if not oracle.state.accounts.is_enabled:
                for _ in range(3):  # The random requests may include none whose response a namespace filters.
                    await router.send("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1, keys=True), Identity())
                await run_healthy_phase(world, [ServerClient(world.members[0].name, member, oracle=oracle)])

    world.applications = [process := spawn("app1", world.add_host("app1"), run_clients)]
    faults.begin()
    await until(is_over)
    faults.end()
    faults.repair_all()
    await until(lambda: not process.is_alive)


class _Router:
    """Sends most requests through the proxy, and tells the oracle what the member must see of them."""

    def __init__(self, world: World, oracle: Oracle, to_member: Send, to_proxy: Send, to_proxy_as_json: Send) -> None:
        self._oracle = oracle
        self._rng = world.plan.fork("whole API")
        self._namespace = Namespace(world.plan.namespace)
        self._is_read_only = "--proxy=readonly" in world.plan.proxy_command
        self._to_member, self._to_proxy, self._to_proxy_as_json = to_member, to_proxy, to_proxy_as_json

    async def send(self, method: str, request: Any, identity: Identity) -> Any:
        """See `workload.Send`."""
        namespace = self._namespace
        if self._rng.random() < 0.15 or not namespace.accepts(request):  # This also writes outside the namespace.
            return await self._check(self._to_member, method, request, identity)
        is_json = self._rng.random() < 0.15 and method not in _STREAMS
        to_proxy = self._to_proxy_as_json if is_json else self._to_proxy
        if self._is_read_only and not _only_reads(method, request):
            await _check_refused(to_proxy, method, request, identity)
            return await self._check(self._to_member, method, request, identity)
        if namespace.filters(request):
            return await self._compare(to_proxy, method, request, identity)

        async def through_namespace(*_: Any) -> Any:
            return namespace.response_at_member(await to_proxy(method, request, identity))

        result = await self._check(through_namespace, method, namespace.request_at_member(request), identity)
        return namespace.response_for_client(result) if isinstance(result, Message) else result

    async def _check(self, send: Send, method: str, request: Any, identity: Identity) -> Any:
        call = self._oracle.begin(method, request, identity)
        return await self._oracle.check(lambda: send(method, request, identity), call)

    async def _compare(self, to_proxy: Send, method: str, request: Any, identity: Identity) -> Any:
        """Check a response from which the proxy omits keys against the member's, if nothing changes meanwhile."""
        state, direct = self._oracle.state, await self._check(self._to_member, method, request, identity)
        is_healthy = KERNEL.now >= self._oracle.healthy_since
        try:
            found = await to_proxy(method, request, identity)
        except (RpcError, ConnectionError) as error:
            found = error
        again = await self._check(self._to_member, method, request, identity)
        if isinstance(direct, Message) and direct == again and state is self._oracle.state:
            if not isinstance(found, Message):
                if is_healthy:
                    raise Violation(f"no fault explains that {method} fails in the namespace: {found!r}")
            elif without_header(found) != without_header(self._namespace.response_for_client(direct)):
                raise Violation(f"{method} returns {brief(found)} in the namespace, and {brief(direct)} outside")
        return direct


def _only_reads(method: str, request: Any) -> bool:
    if method == "Txn":
        operations = (*request.success, *request.failure)
        return all(
            one.HasField("request_range") or (one.HasField("request_txn") and _only_reads(method, one.request_txn))
            for one in operations
        )
    return method in _READS or (method == "Alarm" and request.action == request.GET)


async def _check_refused(to_proxy: Send, method: str, request: Any, identity: Identity) -> None:
    try:
        await to_proxy(method, request, identity)
    except RpcError as error:
        if "read-only" in error.message or error.code is Code.UNIMPLEMENTED:
            return
    except ConnectionError:
        pass
    raise Violation(f"the read-only proxy has not refused {method} {brief(request)}")
