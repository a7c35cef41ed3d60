"""An operator that adds, promotes, removes and starts members while clients are running."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.cluster.joining import JoinedCluster
from dualmode.member.replica.open_member import Bootstrap
from dualmode.peer.member import Member
from tests.sim.calls import call_member
from tests.sim.node import MemberProcess
from tests.sim.world import World

_MAX_MEMBERS = 6


class Operator:
    """Makes one membership change at a time and checks its outcome."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.fork("operator")
        self._numbers = len(world.nodes)

    async def run(self) -> None:
        """Run until the faults have ended."""
        while not self._world.is_over.is_set():
            await trio.sleep(self._rng.expovariate(1 / 0.25))
            process = await self._world.any_voter(self._rng)
            members = process.member.cluster.members
            learners = [one for one in members if one.is_learner]
            if learners and self._rng.random() < 0.7:
                await self._request(process, "promote", pb.MemberPromoteRequest(ID=learners[0].id))
            elif len(members) < _MAX_MEMBERS and self._rng.random() < 0.5:
                await self._add(process)
            elif len(members) - len(learners) > self._world.plan.fewest_voters:
                await self._remove_one(process, members)
                if self._rng.random() < 0.5:  # Add a replacement.
                    await self._add(process)
            self.start_added()

    async def _remove_one(self, process: MemberProcess, members: Sequence[Member]) -> None:
        await self._request(process, "remove", pb.MemberRemoveRequest(ID=self._rng.choice(members).id))

    async def _add(self, process: MemberProcess) -> None:
        url = f"http://m{self._numbers}:2380"
        self._numbers += 1
        await self._request(process, "add", pb.MemberAddRequest(peerURLs=[url], isLearner=self._rng.random() < 0.7))

    async def _request(self, process: MemberProcess, operation: str, request: Any) -> None:
        trace = self._world.trace
        try:
            await call_member(process, f"Member{operation.capitalize()}", request)
        except ConnectionError:
            trace.note(f"{operation} unknown")
        except RpcError as error:
            trace.note(f"{operation} refused", error.message)
        else:
            trace.note(f"{operation} done")

    def start_added(self) -> None:
        """Start a machine for every member that another member lists and that has none yet."""
        known = {node.peer_url for node in self._world.nodes.values()}
        for process in self._world.processes:
            members = tuple(process.member.cluster.members)
            for one in members:
                if one.peer_urls[0] not in known and not process.receiver.is_removed(one.id):
                    known.add(one.peer_urls[0])
                    self._start(one, members, process.opened.cluster_id)

    def _start(self, one: Member, members: tuple[Member, ...], cluster_id: int) -> None:
        name = one.peer_urls[0].removeprefix("http://").removesuffix(":2380")
        named = {other.name or f"{other.id:x}": other.peer_urls for other in members if other.id != one.id}
        joined = JoinedCluster(one.id, cluster_id, members)
        bootstrap = Bootstrap(name, named | {name: one.peer_urls}, "simulation", joined)
        self._world.start(self._world.add_node(name, bootstrap, one.id))
