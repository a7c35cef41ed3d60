"""Clients that call the whole unary API over gRPC, checked against the fast mode's reference model.

They enable and disable authentication and raise alarms, so they run instead of the other applications. The model needs
the committed log, which it gets by observing two public methods of the members.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Any, Final
from unittest.mock import patch

import trio

from dualmode import AsyncClient
from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.errors import Code, RpcError
from dualmode.raft import EntryType, RawNode
from dualmode.storage.mvcc.store import Store
from tests.differential.methods import METHODS
from tests.sim.program.faults import Faults
from tests.sim.program.liveness import RECOVERY_SECONDS, NotYetError, keep_trying
from tests.sim.program.system.kernel import KERNEL
from tests.sim.program.world import World, spawn, until
from tests.sim.reference.accounts import Identity
from tests.sim.reference.oracle import Oracle
from tests.sim.trace import Violation
from tests.sim.workload import Workload

_CLIENTS: Final = 2
_TIMEOUT_SECONDS: Final = 2.0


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
    """Run the workload under faults. Then check that every member serves again."""
    workload = Workload(oracle, world.plan.seed, has_certificates=False)
    rng, end_at = world.plan.fork("whole API"), KERNEL.now + world.plan.fault_seconds
    clients = [AsyncClient(one.url) for one in world.members + [world.proxy] * 2 * world.size if one is not None]

    async def send(method: str, request: Any, identity: Identity) -> Any:
        call = oracle.begin(method, request, identity)
        return await oracle.check(lambda: _call(rng.choice(clients), method, request, identity), call)

    async def run_clients() -> None:
        async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
            for client in clients:
                await stack.enter_async_context(client)
            for _ in range(_CLIENTS):
                nursery.start_soon(workload.run_client, send, lambda: KERNEL.now > end_at)

    async def check_all_serve() -> None:
        for machine in world.servers:
            async with AsyncClient(machine.url) as client:
                try:
                    await _call(client, "Range", pb.RangeRequest(key=b"probe"), Identity())
                except RpcError as error:
                    if error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                        raise NotYetError(f"{machine.name}: {error}") from None
                except ConnectionError:
                    raise NotYetError(f"{machine.name} does not respond") from None

    world.applications = [process := spawn("app1", world.add_host("app1"), run_clients)]
    faults.begin()
    await until(lambda: KERNEL.now > end_at)
    faults.end()
    faults.repair_all()
    await until(lambda: not process.is_alive)
    await keep_trying("the cluster does not serve", RECOVERY_SECONDS, check_all_serve)


async def _call(client: AsyncClient, method: str, request: Any, identity: Identity) -> Any:
    """Make one attempt at a call. Raises its `RpcError`, or `ConnectionError` if the client timed out."""
    path = "/etcdserverpb.KV/RangeStream" if method == "RangeStream" else METHODS[method].grpc_path
    stream = await client.cluster.stream(path, (("token", identity.token),) if identity.token else ())
    messages = b""
    try:
        stream.send(request.SerializeToString(), is_last=True)
        while (message := await stream.receive(_TIMEOUT_SECONDS)) is not None:
            messages += message
    except TimeoutError:
        raise ConnectionError from None
    except CallError as error:
        if error.code is Code.INTERNAL:
            raise Violation(f"{method} failed with {error}") from None
        raise RpcError(error.code, error.message) from None
    finally:
        stream.cancel()
    if method == "RangeStream":
        return pb.RangeStreamResponse.FromString(messages).range_response
    return METHODS[method].response.FromString(messages)
