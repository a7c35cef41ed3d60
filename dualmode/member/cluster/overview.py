"""Does: finds out how all members are, and who watches what, for who looks at the cluster as a whole.

Each member is asked on its peer listener, all at once and not for long: a dead, hung or unreachable one is told of by
its name. However many look, the members are asked twice a second at most.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from dualmode.errors import PeerError, RpcError
from dualmode.member.cluster.peer_service import MemberPeerService
from dualmode.member.maintenance.facts import alarm_name
from dualmode.member.replica.replica import Replica
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.peer.member_state import ClientWatches, MemberState

#: A member that says nothing for so long is told of as silent. Pages promise to tell it within three seconds.
_TIMEOUT_SECONDS: Final = 1.5
#: An answer serves all who ask within this time.
_CACHE_SECONDS: Final = 0.5

#: What is asked of another member, by one of its peer URLs. Raises PeerError.
Request = Callable[[str], Awaitable[Any]]


class Overview:
    """Of one cluster, as one of its members sees it."""

    def __init__(self, replica: Replica, client: PeerClient, own: MemberPeerService) -> None:
        self._replica = replica
        self._client = client
        self._own = own
        self._lock = trio.Lock()
        self._found: dict[str, Any] = {}
        self._found_at = -_CACHE_SECONDS

    async def members(self) -> dict[str, Any]:
        """Leader, faults, alarms, and a row for each member."""
        async with self._lock:
            if trio.current_time() - self._found_at >= _CACHE_SECONDS:
                self._found = await self._check()
                self._found_at = trio.current_time()
            return self._found

    async def _check(self) -> dict[str, Any]:
        problems: list[str] = []
        committed = self._replica.node.committed  # what everybody should have who answers a moment later
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._try_to_read, problems)
            responses = await self._ask_others(self._client.state)
        node, applier = self._replica.node, self._replica.applier
        responses[node.id] = self._own.state()
        alarms = [{"id": f"{one.memberID:x}", "alarm": alarm_name(one.alarm)} for one in applier.alarms.raised()]
        return {
            "member_id": f"{node.id:x}",
            "leader": f"{node.leader:x}" if node.leader else "",
            "fault": "".join(problems),
            "alarms": alarms,
            "members": rows(applier.membership.members(), responses, node.id, node.leader, self._logged(), committed),
        }

    async def _try_to_read(self, problems: list[str]) -> None:
        """A majority has to confirm it."""
        with trio.move_on_after(_TIMEOUT_SECONDS) as timeout:
            try:
                await self._replica.pending.wait_until_readable()
            except RpcError as error:
                problems.append(error.forget_raising().message)
        if timeout.cancelled_caught:
            problems.append("a linearizable read was not confirmed by a quorum")

    def _logged(self) -> dict[int, int]:
        """How far each member's log is, as the leader knows it; empty elsewhere."""
        return {member_id: one.match for member_id, one in self._replica.node.status().progress.items()}

    async def watches(self) -> dict[str, Any]:
        """Who watches what, member by member; null where a member does not tell."""
        responses: dict[int, list[ClientWatches] | str | None] = await self._ask_others(self._client.watches)
        responses[self._replica.node.id] = self._own.watches()
        listed = []
        for member in self._replica.applier.membership.members():
            response = responses.get(member.id)
            text = [one.to_json() for one in response] if isinstance(response, list) else None
            listed.append({"id": f"{member.id:x}", "name": member.name, "watches": text})
        return {"members": listed}

    async def _ask_others(self, request: Request) -> dict[int, Any]:
        """By member id: the answer, or why there is none."""
        responses: dict[int, Any] = {}
        others = [one for one in self._replica.applier.membership.members() if one.id != self._replica.node.id]
        responses.update((one.id, f"no response within {_TIMEOUT_SECONDS:g} s") for one in others)
        with trio.move_on_after(_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for one in others:
                    nursery.start_soon(_ask, one, request, responses)
        return responses


async def _ask(member: Member, request: Request, responses: dict[int, Any]) -> None:
    problem = "it has no peer URL"
    for url in member.peer_urls:
        try:
            responses[member.id] = await request(url)
            return
        except PeerError as error:
            problem = str(error)
    responses[member.id] = problem


def rows(
    members: list[Member],
    responses: dict[int, MemberState | str | None],
    own_id: int,
    leader: int,
    logged: dict[int, int],
    committed: int,
) -> list[dict[str, Any]]:
    """A row for each member. One that answers and has no such page is of etcd: of it the leader alone knows something.
    `committed` is the last entry that this member knew to be committed before it asked; the others may know of later
    ones, and then it is itself behind."""
    newest = max(committed, *(one.applied_index for one in responses.values() if isinstance(one, MemberState)))
    made = []
    for member in members:
        response = responses.get(member.id, "")
        row: dict[str, Any] = {
            "id": f"{member.id:x}",
            "name": member.name,
            "role": "learner" if member.is_learner else "leader" if member.id == leader else "follower",
            "client_urls": list(member.client_urls),
            "fault": response if isinstance(response, str) else "",
        }
        if isinstance(response, MemberState):
            wanted = newest if member.id == own_id else committed
            row |= response.to_json() | {"behind": max(0, wanted - response.applied_index)}
        elif response is None and member.id in logged:
            row["behind"] = max(0, committed - logged[member.id])
        made.append(row)
    return made
