"""The Cluster service: list the members, and change the membership through the Raft log."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Protocol

import trio
from google.protobuf.message import Message

from dualmode import errors, limits
from dualmode.api import etcdserverpb
from dualmode.config.settings import CoreSettings
from dualmode.errors import PeerError, RpcError
from dualmode.member.cluster import peer_urls
from dualmode.member.cluster.reconfiguration import HEALTHY_AFTER_SECONDS, ConnectedSince, Roster, is_caught_up
from dualmode.member.replica.replica import Replica
from dualmode.member.state import identity
from dualmode.member.state.cluster import conf_changes
from dualmode.member.state.replicated import ReplicatedState
from dualmode.peer.member import Member, decode_members
from dualmode.raft import ConfChange
from dualmode.rpc.calls import Kind, Method, Reply, UnaryCall
from dualmode.rpc.decode import decode
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import log

_SERVICE = "etcdserverpb.Cluster"
_log = log.get("member")


class LeaderClient(Protocol):
    """The requests that a follower forwards to the leader (`peer.client.PeerClient`).

    They raise `PeerError` if the leader cannot be reached, and `RpcError` if it refuses.
    """

    def promote(self, url: str, member_id: int, token: str | None) -> Awaitable[list[Member]]:
        """Promote a learner through the leader's peer URL, on behalf of the client with `token`."""

    def promote_as_client(self, url: str, member_id: int, token: str | None) -> Awaitable[list[Member]]:
        """Promote a learner through the leader's client URL, on behalf of the client with `token`."""


class ClusterService:
    """The handlers of `etcdserverpb.Cluster`.

    A leader that decides on a change by itself passes the `term` of that decision. The change then fails with
    LEADER_CHANGED or times out, instead of being forwarded to a later leader.
    """

    def __init__(
        self,
        settings: CoreSettings,
        replica: Replica,
        state: ReplicatedState,
        next_change_id: Callable[[], int],
        unix_seconds: Callable[[], float],
        connected_since: ConnectedSince,
        leader_client: LeaderClient,
    ) -> None:
        self._replica = replica
        self._state = state
        self._next_change_id = next_change_id
        self._unix_seconds = unix_seconds
        self._is_strict = settings.strict_reconfig_check
        self._request_timeout_seconds = settings.request_timeout_seconds
        self.connected_since = connected_since
        self._leader_client = leader_client
        #: Held from an automatic decision until its change is applied, so that no other one rests on the old members.
        self.deciding = trio.Lock()
        #: Counters for the metrics. Refusals are counted by error message.
        self.promotions = 0
        self.promotions_refused: dict[tuple[str, ...], int] = {}
        self.autopilot_decisions: dict[tuple[str, ...], int] = {}

    def methods(self) -> list[Method]:
        """Return the entries for the method table."""
        handlers = {
            "MemberList": self.member_list,
            "MemberAdd": self.member_add,
            "MemberRemove": self.member_remove,
            "MemberUpdate": self.member_update,
            "MemberPromote": self.member_promote,
        }
        pb = etcdserverpb
        return [
            Method(_SERVICE, name, Kind.UNARY, getattr(pb, name + "Request"), getattr(pb, name + "Response"), handler)
            for name, handler in handlers.items()
        ]

    @property
    def members(self) -> list[Member]:
        """All members as of the applied index, sorted by ID."""
        return self._state.membership.members()

    @property
    def roster(self) -> Roster:
        """The members, and which of them are connected to this one."""
        members, now = self.members, trio.current_time()
        since = {one.id: at for one in members if (at := self.connected_since(one.id)) is not None}
        just_connected = {member_id for member_id, at in since.items() if now - at < HEALTHY_AFTER_SECONDS}
        return Roster(members, {self._own_id, *since}, just_connected - {self._own_id})

    @contextmanager
    def counting_decision(self, kind: str) -> Iterator[None]:
        """Count the automatic change that the block makes: as refused if it raises, and as done otherwise."""
        outcome = "refused"
        try:
            yield
            outcome = "done"
        finally:
            self.autopilot_decisions[kind, outcome] = self.autopilot_decisions.get((kind, outcome), 0) + 1

    # --- Queries ---------------------------------------------------------------------------------------------

    def member_list(self, call: UnaryCall, message: bytes) -> None:
        """List the members, linearizably if requested. As in etcd, the headers of member RPCs have no revision."""
        request = decode(etcdserverpb.MemberListRequest, message)
        if request.linearizable:
            self._replica.pending.when_readable(lambda: self._respond_with_list(call), call)
        else:
            self._respond_with_list(call)

    def _respond_with_list(self, call: Reply) -> None:
        self._respond(call, etcdserverpb.MemberListResponse(members=_messages(self.members)))

    def _respond(self, call: Reply, response: Message) -> None:
        call.reply(self._state.headers.field(0) + bytes(response.SerializeToString()))

    # --- Changes ---------------------------------------------------------------------------------------------

    def member_add(self, call: UnaryCall, message: bytes) -> None:
        """Add a voter or a learner. Raises BAD_MEMBER_URLS, NOT_ENOUGH_STARTED or UNHEALTHY.

        Errors found when the change is applied are sent as the response.
        """
        request = decode(etcdserverpb.MemberAddRequest, message)
        urls = self._normalize_urls(request.peerURLs)
        self._check(lambda roster: roster.check_addition(request.isLearner))
        member_id = identity.member_id(urls, "", int(self._unix_seconds()))
        member = Member(member_id, tuple(sorted(urls)), is_learner=request.isLearner)
        call.spawn(self._add, call, member)

    def _normalize_urls(self, urls: Sequence[str]) -> list[str]:
        return peer_urls.normalize(urls, self._state.membership.has_old_members)

    def _check(self, check: Callable[[Roster], None]) -> None:
        """Run a strict reconfiguration check. Clients get only etcd's terse error, so log the details and a remedy."""
        if not self._is_strict:
            return
        roster = self.roster
        try:
            check(roster)
        except RpcError as error:
            voters = {
                one.id: f"{one.name or f'{one.id:x}'} ({', '.join(one.peer_urls)})"
                for one in roster.members
                if not one.is_learner
            }
            _log.warning(
                "refused to add or remove a member because the cluster could lose its quorum: start the members "
                "that are not connected, and retry once all have been connected for "
                f"{HEALTHY_AFTER_SECONDS:g} s",
                error=error.message,
                not_connected=[text for one, text in voters.items() if one not in roster.connected],
                just_connected=[text for one, text in voters.items() if one in roster.just_connected],
            )
            raise

    async def add_member(self, member: Member) -> list[Member]:
        """Add a member, and return the members after that change. Raises `RpcError` if it is refused."""
        members = await self._change(conf_changes.add_change(self._next_change_id(), member))
        _log.info("added member", member_id=f"{member.id:x}", peer_urls=list(member.peer_urls))
        return members

    async def _add(self, call: UnaryCall, member: Member) -> None:
        members = await self.add_member(member)
        self._respond(call, etcdserverpb.MemberAddResponse(member=member.to_message(), members=_messages(members)))

    def member_remove(self, call: UnaryCall, message: bytes) -> None:
        """Remove a member permanently. Fails with MEMBER_NOT_FOUND, NOT_ENOUGH_STARTED or UNHEALTHY."""
        member_id = decode(etcdserverpb.MemberRemoveRequest, message).ID
        self._check(lambda roster: roster.check_removal(member_id))
        call.spawn(self._remove, call, member_id)

    async def remove_member(self, member_id: int, term: int = 0) -> list[Member]:
        """Remove a member, and return the members after that change. Raises `RpcError` if it is refused."""
        if self._state.membership.is_only_voter(member_id):  # The entry would crash etcd learners.
            raise errors.NOT_ENOUGH_STARTED
        members = await self._change(conf_changes.remove_change(self._next_change_id(), member_id), term)
        _log.info("removed member", member_id=f"{member_id:x}")
        return members

    async def _remove(self, call: UnaryCall, member_id: int) -> None:
        members = await self.remove_member(member_id)
        self._respond(call, etcdserverpb.MemberRemoveResponse(members=_messages(members)))

    def member_update(self, call: UnaryCall, message: bytes) -> None:
        """Change a member's peer URLs.

        Raises MEMBER_NOT_FOUND, or BAD_MEMBER_URLS for URLs that etcd accepts unchecked.
        """
        request = decode(etcdserverpb.MemberUpdateRequest, message)
        call.spawn(self._update, call, self._moved(request.ID, request.peerURLs))

    async def update_member(self, member_id: int, urls: Sequence[str], term: int = 0) -> None:
        """Change a member's peer URLs and wait until that is applied. Raises the errors of `member_update`."""
        await self._change(conf_changes.update_change(self._next_change_id(), self._moved(member_id, urls)), term)

    def _moved(self, member_id: int, urls: Sequence[str]) -> Member:
        known = self._state.membership.get(member_id)
        if known is None:
            raise errors.MEMBER_NOT_FOUND
        return Member(known.id, tuple(sorted(self._normalize_urls(urls))), is_learner=known.is_learner)

    async def _update(self, call: UnaryCall, member: Member) -> None:
        members = await self._change(conf_changes.update_change(self._next_change_id(), member))
        self._respond(call, etcdserverpb.MemberUpdateResponse(members=_messages(members)))

    def member_promote(self, call: UnaryCall, message: bytes) -> None:
        """Promote a learner to a voter, forwarding the request to the leader if necessary.

        Fails with MEMBER_NOT_FOUND, MEMBER_NOT_LEARNER, LEARNER_NOT_READY or NOT_ENOUGH_STARTED.
        """
        member_id = decode(etcdserverpb.MemberPromoteRequest, message).ID
        call.spawn(self._promote, call, member_id)

    async def _promote(self, call: UnaryCall, member_id: int) -> None:
        members = await self.promote_or_forward(member_id, call.metadata.token)
        self._respond(call, etcdserverpb.MemberPromoteResponse(members=_messages(members)))

    async def promote_or_forward(self, member_id: int, token: str | None = None) -> list[Member]:
        """Promote a learner here or through the leader, on behalf of `token`. Raises the errors of `member_promote`."""
        try:
            with trio.fail_after(self._request_timeout_seconds):
                while True:
                    if self._replica.is_leader:
                        return await self.promote_as_leader(member_id)
                    members = await self._promote_at_leader(member_id, token)
                    if members is not None:
                        return members
                    await trio.sleep(limits.LEADER_RETRY_SECONDS)
        except trio.TooSlowError:
            raise errors.TIMEOUT from None

    async def _promote_at_leader(self, member_id: int, token: str | None) -> list[Member] | None:
        leader, client = self._state.membership.get(self._replica.node.leader), self._leader_client
        if leader is None:
            return None
        routes = [(url, client.promote) for url in leader.peer_urls]
        if token is not None:
            routes += [(url, client.promote_as_client) for url in leader.client_urls]
        for url, promote in routes:
            try:
                return await promote(url, member_id, token)
            except PeerError as error:
                _log.warning("cannot forward a promotion to the leader; retrying", url=url, error=str(error))
        return None

    async def promote_as_leader(self, member_id: int, term: int = 0) -> list[Member]:
        """Promote a learner on the leader. Raises NOT_LEADER or the errors of `member_promote`."""
        try:
            self._check_is_ready(member_id)
            if self._is_strict:
                self.roster.check_promotion(member_id)
            members = await self._change(conf_changes.promote_change(self._next_change_id(), member_id), term)
        except RpcError as error:
            reason = (error.message,)
            self.promotions_refused[reason] = self.promotions_refused.get(reason, 0) + 1
            raise
        self.promotions += 1
        _log.info("promoted member", member_id=f"{member_id:x}")
        return members

    def _check_is_ready(self, member_id: int) -> None:
        """Raise unless the member is a learner that has caught up. A lagging voter would delay commits."""
        node = self._replica.node
        progress = node.status().progress
        if node.id not in progress:  # A leader that has been removed still leads for a moment.
            raise errors.NOT_LEADER
        member = self._state.membership.get(member_id)
        if member is None or member_id not in progress:
            raise errors.MEMBER_NOT_FOUND
        if not member.is_learner:
            raise errors.MEMBER_NOT_LEARNER
        if not is_caught_up(progress[member_id].match, progress[node.id].match):
            raise errors.LEARNER_NOT_READY

    @property
    def _own_id(self) -> int:
        return self._replica.node.id

    async def _change(self, change: ConfChange, term: int = 0) -> list[Member]:
        """Return the members as `change` left them. Later changes may have been applied in the same batch."""
        outcome = AwaitableReply()
        self._replica.pending.propose_change(change, outcome, term)
        return decode_members(await outcome.result())


def _messages(members: Sequence[Member]) -> list[etcdserverpb.Member]:
    return [member.to_message() for member in members]
