"""Collect the state and the watches of all members for the status page and other cluster-wide views.

Members are queried concurrently on their peer listeners with a short timeout, and one that does not respond is reported
by name. The member state is cached, so members are queried at most twice per second however many clients ask.

The page shows no lag without a quorum, because the missing members may have later writes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any, Final

import trio

from dualmode.errors import PeerError, RpcError
from dualmode.member.cluster.peer_service import MemberPeerService
from dualmode.member.maintenance.facts import alarm_name
from dualmode.member.replica.replica import Replica
from dualmode.member.state.replicated import ReplicatedState
from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.watcher import Watcher
from dualmode.peer.client import PeerClient
from dualmode.peer.failures import Failure, failure_of
from dualmode.peer.member import Member
from dualmode.peer.member_state import ClientWatches, MemberState
from dualmode.rpc.calls import ClientCall

#: A member that does not respond in this time is reported as unreachable. The status page shows that within 3 s.
_TIMEOUT_SECONDS: Final = 1.5
#: How long the collected member state is reused.
_CACHE_SECONDS: Final = 0.5

#: A request to a peer at one of its peer URLs. Raises PeerError.
Request = Callable[[str], Awaitable[Any]]

#: The most watches that one listing examines, which takes a few milliseconds.
_WATCHES: Final = 10_000
#: The most rows in one listing.
_LINES: Final = 1_000


class Overview:
    """The state of the cluster as seen from one member."""

    def __init__(self, replica: Replica, state: ReplicatedState, client: PeerClient, own: MemberPeerService) -> None:
        self._replica = replica
        self._state = state
        self._client = client
        self._own = own
        self._lock = trio.Lock()
        self._cached: dict[str, Any] = {}
        self._cached_at = -_CACHE_SECONDS

    async def members(self) -> dict[str, Any]:
        """Return the leader, any quorum error, the alarms, and a row for each member."""
        async with self._lock:
            if trio.current_time() - self._cached_at >= _CACHE_SECONDS:
                self._cached = await self._check()
                self._cached_at = trio.current_time()
            return self._cached

    async def _check(self) -> dict[str, Any]:
        problems: list[str] = []
        # Read first, so that a healthy member has applied it when it responds.
        committed = self._replica.node.committed
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._try_to_read, problems)
            responses = await self._query_peers(self._client.state)
        node, state, leader = self._replica.node, self._state, self._replica.reported_leader
        responses[node.id] = self._own.state()
        alarms = [{"id": f"{alarm.memberID:x}", "alarm": alarm_name(alarm.alarm)} for alarm in state.alarms.raised()]
        return {
            "member_id": f"{node.id:x}",
            "leader": f"{leader:x}" if leader else "",
            "fault": "".join(problems),
            "alarms": alarms,
            "members": rows(
                state.membership.members(), responses, node.id, leader, self._replica.match_indexes, committed
            ),
        }

    async def _try_to_read(self, problems: list[str]) -> None:
        """Attempt a linearizable read, and append the reason to `problems` if it fails."""
        with trio.move_on_after(_TIMEOUT_SECONDS) as timeout:
            try:
                await self._replica.pending.wait_until_readable()
            except RpcError as error:
                problems.append(error.message)
        if timeout.cancelled_caught:
            problems.append("a linearizable read was not confirmed by a quorum")

    async def watches(self) -> dict[str, Any]:
        """Return each member's client watches; None for a member that does not report them."""
        responses: dict[int, list[ClientWatches] | Failure | None] = await self._query_peers(self._client.watches)
        responses[self._replica.node.id] = self._own.watches()
        listed = []
        for member in self._state.membership.members():
            response = responses.get(member.id)
            text = [client.to_json() for client in response] if isinstance(response, list) else None
            listed.append({"id": f"{member.id:x}", "name": member.name, "watches": text})
        return {"members": listed}

    async def _query_peers(self, request: Request) -> dict[int, Any]:
        """Send `request` to all peers, and return each one's response or failure by member ID."""
        responses: dict[int, Any] = {}
        others = [member for member in self._state.membership.members() if member.id != self._replica.node.id]
        responses.update((member.id, Failure(f"no response within {_TIMEOUT_SECONDS:g} s")) for member in others)
        with trio.move_on_after(_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for member in others:
                    nursery.start_soon(_query, member, request, responses)
        return responses


async def _query(member: Member, request: Request, responses: dict[int, Any]) -> None:
    problem = Failure("it has no peer URL")
    for url in member.peer_urls:
        try:
            responses[member.id] = await request(url)
            return
        except PeerError as error:
            problem = failure_of(error)
    responses[member.id] = problem


def rows(
    members: list[Member],
    responses: dict[int, MemberState | Failure | None],
    own_id: int,
    leader: int,
    match_indexes: dict[int, int],
    committed: int,
) -> list[dict[str, Any]]:
    """Return a status row for each member.

    A response of None comes from an etcd member, whose lag only the leader knows. `committed` is this member's commit
    index from before the requests. If a peer has applied more, this member is the one that lags.
    """
    newest = max(committed, *(state.applied_index for state in responses.values() if isinstance(state, MemberState)))
    result = []
    token_groups: dict[str, int] = {}
    for member in members:
        response = responses.get(member.id, Failure(""))
        row: dict[str, Any] = {
            "id": f"{member.id:x}",
            "name": member.name,
            "role": "learner" if member.is_learner else "leader" if member.id == leader else "follower",
            "client_urls": list(member.client_urls),
            "fault": "",
        }
        if isinstance(response, Failure):
            row |= {"fault": response.text, "fault_kind": response.kind.name}
        elif isinstance(response, MemberState):
            expected = newest if member.id == own_id else committed
            row |= response.to_json() | {"behind": max(0, expected - response.applied_index)}
            # Clients read these rows, and could test guesses of a shared secret against its fingerprint.
            if fingerprint := row.pop("token_fingerprint"):
                row["token_group"] = token_groups.setdefault(fingerprint, len(token_groups))
        elif member.id in match_indexes:
            row["behind"] = max(0, committed - match_indexes[member.id])
        result.append(row)
    return result


def client_watches(hub: WatchHub, user_of: Callable[[ClientCall], str]) -> list[ClientWatches]:
    """Return one row per client and interval, with the number of its watches."""
    groups: dict[tuple[str, bytes, bytes | None], list[Watcher]] = {}
    watchers = (watcher for stream in hub.open_streams() for watcher in stream.watchers.values())
    for watcher in islice(watchers, _WATCHES):
        group = (watcher.stream.call.peer.address, watcher.low, watcher.high)
        if group in groups or len(groups) < _LINES:
            groups.setdefault(group, []).append(watcher)
    return [
        ClientWatches(
            client,
            user_of(together[0].stream.call),
            low,
            together[0].range_end,
            len(together),
            any(watcher.index is not hub.synced for watcher in together),
        )
        for (client, low, _), together in groups.items()
    ]
