"""An operator that adds, promotes, removes and starts members while clients are running."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.directory.open_member import Bootstrap
from dualmode.member.startup.joining import JoinedCluster
from dualmode.peer.member import Member
from tests.campaigns.sim.calls import call_member
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.reference.calls import brief
from tests.campaigns.sim.reference.members import Listed, Members
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

_MAX_MEMBERS = 6


class Operator:
    """Makes random membership changes, including invalid ones, and checks their outcomes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._oracle = world.oracle
        self._rng = world.fork("operator")
        self._numbers = count(len(world.nodes))
        self._pause_seconds = 0.1 if world.plan.focus == "membership" else 0.25

    async def run(self) -> None:
        """Run until the faults have ended. Raises Violation."""
        while not self._world.is_over.is_set():
            await trio.sleep(self._rng.expovariate(1 / self._pause_seconds))
            if self._rng.random() < 0.5:
                self.start_added()
            process = await self._world.any_voter(self._rng)
            operation, request = self._draw(process.member.services.cluster.members)
            if not (self._world.plan.has_autopilot and operation in ("promote", "remove")):
                await self._request(process, operation, request)

    def _draw(self, members: Sequence[Member]) -> tuple[str, Any]:
        rng = self._rng
        learners = [one for one in members if one.is_learner]
        if not members or rng.random() < 0.1:
            return "list", pb.MemberListRequest(linearizable=True)
        if rng.random() < 0.15:
            one, other = rng.choice(list(self._world.nodes.values())), rng.choice(members)
            second_url = rng.choice((other.peer_urls[-1], one.peer_url + "1"))
            if second_url > one.peer_url:  # The first URL names the machine.
                return "update", pb.MemberUpdateRequest(ID=one.member_id, peerURLs=[one.peer_url, second_url])
            if rng.random() < 0.5:
                return "promote", pb.MemberPromoteRequest(ID=one.member_id)
            url = f"http://a{next(self._numbers)}:2380"  # It sorts first, in case `other` is removed meanwhile.
            return "add", pb.MemberAddRequest(peerURLs=[url, other.peer_urls[0]], isLearner=True)
        if learners and rng.random() < 0.6:
            return "promote", pb.MemberPromoteRequest(ID=learners[0].id)
        may_shrink = len(members) - len(learners) > self._world.plan.fewest_voters
        if len(members) < _MAX_MEMBERS and rng.random() < (0.4 if may_shrink else 1):
            url = f"http://m{next(self._numbers)}:2380"
            return "add", pb.MemberAddRequest(peerURLs=[url], isLearner=rng.random() < 0.6)
        return "remove", pb.MemberRemoveRequest(ID=rng.choice(members).id)

    async def _request(self, process: MemberProcess, operation: str, request: Any) -> None:
        trace, first_index, dangers = self._world.trace, self._oracle.applied_index, []
        applied_index = process.member.store.applied_index
        try:
            response = await call_member(
                process,
                f"Member{operation.capitalize()}",
                request,
                timeout_seconds=self._rng.choice((0.2, 1.0)),
                on_arrival=lambda: dangers.append(self._danger_of(process, request)),
            )
        except ConnectionError:
            trace.note(f"{operation} unknown")
        except RpcError as error:
            trace.note(f"{operation} refused", error.message)
        else:
            trace.note(f"{operation} done")
            call = f"{process.node.name} responded to {operation} {brief(request)} with {brief(response)}"
            if operation == "promote" and self._log_end_of(request.ID) < applied_index // 2:
                dangers[0] = "the learner lacks most of the log"
            if dangers[0]:
                raise Violation(f"{call}, although {dangers[0]}")
            if not any(_explains(one, request, response) for one in self._oracle.members.since(first_index)):
                raise Violation(f"{call}, but the model has {self._oracle.members.since(first_index)}")

    def _log_end_of(self, member_id: int) -> int:
        logs = [node.synced_log for node in self._world.nodes.values() if node.member_id == member_id]
        return max((log.last_index for log in logs if log is not None), default=0)

    def _danger_of(self, process: MemberProcess, request: Any) -> str:
        """Return why a member must refuse a change that arrives now, or "" if it need not."""
        own_id, network = process.node.member_id, self._world.network
        voters = self._oracle.members.since(process.member.store.applied_index)[0].voters
        connected = {one for one in voters if network.connected_since(own_id, one) is not None}
        if isinstance(request, pb.MemberAddRequest) and not request.isLearner and len(voters) > 1:
            voters = voters | {0}
        elif isinstance(request, pb.MemberRemoveRequest) and request.ID in connected:
            voters, connected = voters - {request.ID}, connected - {request.ID}
        else:
            return ""
        return "" if 2 * len(connected) > len(voters) else f"only {len(connected)} of {len(voters)} voters would be up"

    def start_added(self) -> None:
        """Start a machine for every member that another member lists and that has none yet."""
        known = {node.peer_url for node in self._world.nodes.values()}
        for process in self._world.processes:
            members = tuple(process.member.services.cluster.members)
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


def _explains(members: Members, request: Any, response: Any) -> bool:
    """Return whether `members` are those of the response, and show the effect of the request."""
    if {one.ID: Listed(tuple(one.peerURLs), one.isLearner) for one in response.members} != members.listed:
        return False
    match request:
        case pb.MemberAddRequest():
            added = members.listed.get(response.member.ID)
            return added is not None and set(added.peer_urls) == set(request.peerURLs)
        case pb.MemberRemoveRequest():
            return request.ID in members.removed
        case pb.MemberPromoteRequest():
            return request.ID in members.voters
        case pb.MemberUpdateRequest():
            return request.ID in members.listed and members.listed[request.ID].peer_urls == tuple(request.peerURLs)
    return True
