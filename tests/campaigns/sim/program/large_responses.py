"""Watchers of a deletion whose response a proxy cannot hold in memory.

There are three proxies. The plan's has temporary files, `diskless` has too little file space or none, and `outer` is
in front of `diskless`.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final
from unittest.mock import patch

import h2.connection
import h2.events
import httpx
import trio

from dualmode import AsyncClient
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.proxy.sharing.spooled_response import SpooledResponse
from dualmode.rpc.grpc.framing import Unframer, frame
from dualmode.runtime import memory_budget
from tests.campaigns.sim.program.calls import call_once
from tests.campaigns.sim.program.history import WATCH
from tests.campaigns.sim.program.servers import Servers
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import PASSWORD, Machine, World, until
from tests.campaigns.sim.reference.accounts import Identity
from tests.campaigns.sim.trace import Violation

#: At the plan's memory limit, a proxy gathers 256 KiB, and eight connections can fill the reserve of `responses`.
_DELETED_BYTES: Final = 500_000
_SLOW_WATCHERS: Final = 12
_SLOW_BYTES_PER_SECOND: Final = 10_000
_BYSTANDER_SECONDS: Final = 2.0
_DELIVERY_SECONDS: Final = 20.0
#: This exceeds the lifetime of the plan's tokens.
_IDLE_SECONDS: Final = 13.0


async def check_large_responses(world: World, servers: Servers) -> None:
    """Raise Violation if a large response is lost, ends a stream without need, delays a bystander or ends sharing."""
    rng, member, proxy = world.plan.fork("large responses"), world.members[0], world.proxy
    flags = f"--max-temp-file-bytes={rng.choice((0, 150_000))} --namespace={world.plan.namespace.decode()}"
    diskless = await _start_proxy(world, "diskless", f"--endpoints={member.url} {flags}")
    outer = await _start_proxy(world, "outer", f"--endpoints={diskless.url}")
    async with world.client(member.url) as direct:
        deletions = _Deletions(world, direct)
        await deletions.check_slow_watchers(proxy)
        await deletions.check_lost_member(diskless, may_end=False)
        with patch.object(memory_budget, "_SPARE_FACTOR", 0):  # Otherwise no response would pass through a window.
            await deletions.check_expired_tokens([proxy, proxy, diskless, diskless, outer, outer])
            await deletions.check_lost_member(proxy, may_end=False)
            await deletions.check_lost_member(diskless, may_end=True)
            await deletions.check_lost_member(outer, may_end=False)
    for machine in (outer, diskless):
        await servers.check_at_rest([machine])
        await machine.retire()


async def _start_proxy(world: World, name: str, flags: str) -> Machine:
    machine = Machine(world, name, lambda _: ("grpc-proxy start --listen-addr=0.0.0.0:2379", flags))
    machine.is_wanted = True
    await until(lambda: machine.is_ready)
    return machine


class _Watcher:
    """A client that logs in once and then only watches. With `may_end`, it resumes once after UNAVAILABLE."""

    def __init__(self, machine: Machine, may_end: bool) -> None:
        self.machine, self._may_end = machine, may_end
        self.is_slow = False
        #: The last revision that it has, and the key and previous value of each event, by response.
        self.revision = 0
        self.responses: list[list[tuple[bytes, bytes]]] = []

    async def run(self) -> None:
        async with AsyncClient(self.machine.url) as client:
            login = pb.AuthenticateRequest(name="root", password=PASSWORD)
            token = (await call_once(client, "Authenticate", login, Identity())).token
        status = await self._follow(token)
        if self._may_end and status[b"grpc-status"] == b"%d" % Code.UNAVAILABLE:
            status = await self._follow(token)
        raise Violation(f"a watch at {self.machine.name} ended: {status[b'grpc-message'].decode()}")

    async def _follow(self, token: str) -> dict[bytes, bytes]:
        """Read one stream, and return its trailers."""
        http, unframer = h2.connection.H2Connection(), Unframer(None, 1 << 30)
        http.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": self.machine.name, ":path": WATCH}
        http.send_headers(1, [*head.items(), ("content-type", "application/grpc"), ("token", token)])
        create = pb.WatchCreateRequest(key=b"jobs/", range_end=b"jobs0", prev_kv=True)
        create.start_revision = self.revision and self.revision + 1
        http.send_data(1, frame(pb.WatchRequest(create_request=create).SerializeToString()))
        async with await trio.open_tcp_stream(self.machine.name, 2379) as socket:
            while True:
                await socket.send_all(http.data_to_send())
                if not (data := await socket.receive_some(8192 if self.is_slow else None)):
                    raise Violation(f"{self.machine.name} closed the connection of a watch")
                for event in http.receive_data(data):
                    if isinstance(event, h2.events.DataReceived):
                        unframer.feed(event.data)
                        http.acknowledge_received_data(event.flow_controlled_length, 1)
                    elif b"grpc-status" in (fields := dict(getattr(event, "headers", ()))):
                        return fields
                for response in map(pb.WatchResponse.FromString, iter(unframer.take, None)):
                    self.revision = self.revision or response.header.revision
                    if response.events:
                        self.revision = response.events[-1].kv.mod_revision
                        self.responses.append([(one.kv.key, one.prev_kv.value) for one in response.events])
                await trio.sleep(self.is_slow * len(data) / _SLOW_BYTES_PER_SECOND)


class _Deletions:
    """The checks. Each writes keys through `direct`, starts watchers and deletes the keys."""

    def __init__(self, world: World, direct: AsyncClient) -> None:
        self._world, self._direct, self._member = world, direct, world.members[0]
        self._rng = world.plan.fork("deletions")

    @asynccontextmanager
    async def _watched(self, machines: Sequence[Machine], may_end: bool = False) -> AsyncIterator[list[_Watcher]]:
        """Provide a watcher at each machine. Afterwards each must get the block's deletion whole, and a later put."""
        sizes = [self._rng.choice((100, 9000, 70_000)) for _ in range(6)] + [_DELETED_BYTES // 6] * 6
        values = [(b"jobs/a%02d" % number, self._rng.randbytes(size)) for number, size in enumerate(sizes)]
        for key, value in values:
            await self._direct.put(key, value)
        watchers = [_Watcher(machine, may_end) for machine in machines]
        async with trio.open_nursery() as nursery:
            for watcher in watchers:
                nursery.start_soon(watcher.run)
            await until(lambda: all(one.revision for one in watchers))
            yield watchers
            await until(lambda: all(one.responses for one in watchers), _DELIVERY_SECONDS)
            await self._direct.put(b"jobs/later", b"")
            await until(lambda: all(len(one.responses) > 1 for one in watchers), _DELIVERY_SECONDS)
            for one in watchers:
                if one.responses != [values, [(b"jobs/later", b"")]]:
                    raise Violation(f"a watch at {one.machine.name} got {list(map(len, one.responses))} events")
            nursery.cancel_scope.cancel()

    async def _delete(self) -> None:
        await self._direct.delete_prefix(b"jobs/a")

    async def check_slow_watchers(self, proxy: Machine) -> None:
        """Check that slow watchers delay neither a fast one nor a read, and that all keep sharing one watch."""
        await self._direct.put(b"config", bytes(100_000))
        async with self._watched([proxy] * (1 + _SLOW_WATCHERS)) as (fast, *slow):
            for watcher in slow:
                watcher.is_slow = True
            await self._delete()
            if not await until(lambda: fast.responses, _BYSTANDER_SECONDS):
                raise Violation("slow watchers delay a fast one")
            async with self._world.client(proxy.url, timeout=60) as bystander:
                for _ in range(3):
                    with trio.move_on_after(_BYSTANDER_SECONDS) as scope:
                        await bystander.get(b"config")
                    if scope.cancelled_caught:
                        raise Violation("slow watchers delay another client's read")
                    await trio.sleep(self._rng.random())
            async with httpx.AsyncClient(trust_env=False, verify=False) as http:
                metrics = (await http.get(f"http://{self._member.name}:2381/metrics")).text
            if (count := float(re.search(r"^etcd_debugging_mvcc_watcher_total (\S+)", metrics, re.M)[1])) != 1:
                raise Violation(f"the member has {count:g} watches for the equal watches of one proxy")
            for watcher in slow:
                watcher.is_slow = False

    async def check_expired_tokens(self, machines: Sequence[Machine]) -> None:
        """Check that watches outlive their tokens, as they do at a member."""
        async with self._watched(machines):
            await trio.sleep(_IDLE_SECONDS)
            await self._delete()

    async def check_lost_member(self, machine: Machine, may_end: bool) -> None:
        """Reset the member's connections to the proxies once `machine` has spooled a part of the response."""
        append, cut_bytes, cuts = SpooledResponse.append, self._rng.randrange(1, _DELETED_BYTES // 4), []

        async def append_and_cut(response: SpooledResponse, *arguments: Any) -> None:
            await append(response, *arguments)
            if not cuts and KERNEL.running.process is machine.process and response.spool.size_bytes >= cut_bytes:
                cuts.append(response)
                self._world.trace.note("member lost within a response", machine.name)
                for endpoint in list(self._member.host.endpoints):
                    if endpoint.peer is not None and endpoint.peer.host is not self._world.operator_host:
                        endpoint.peer.reset()
                        endpoint.reset()

        with patch.object(SpooledResponse, "append", append_and_cut):
            async with self._watched([machine] * 2, may_end):
                await self._delete()
        assert cuts, "the response was not spooled"
