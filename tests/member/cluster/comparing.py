"""A group whose members compare their data through a peer client without a network."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import cast

from dualmode.errors import PeerError
from dualmode.member.cluster.corruption import CorruptionChecks
from dualmode.member.cluster.peer_service import MemberPeerService
from dualmode.member.server import MemberServer
from dualmode.peer.client import PeerClient
from dualmode.peer.interface import KvHash
from dualmode.peer.member import Member
from dualmode.peer.member_state import MemberState
from tests.member.cluster.group import Group


class FakePeerClient:
    """A PeerClient that calls the members of a group directly, and can alter their responses."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.tampered: dict[MemberServer, Callable[[KvHash], KvHash]] = {}
        self.unreachable: set[MemberServer] = set()
        self.in_other_cluster: set[MemberServer] = set()
        #: These report their auth revision only as a metric, as etcd does.
        self.etcd_members: set[MemberServer] = set()
        #: The member that responds at every client URL, if any.
        self.load_balanced_to: MemberServer | None = None
        self.auth_metric = "etcd_debugging_auth_revision"

    def _member(self, url: str) -> MemberServer:
        member = self._group.members[url.removeprefix("http://").partition(":")[0]]
        if member in self.unreachable:
            raise PeerError("connection refused")
        return member

    def _service(self, url: str) -> MemberPeerService:
        member = self._member(url)
        settings, services = replace(member.settings, highest_cluster_version="3.7"), member.services
        return MemberPeerService(
            settings, member.replica, member.state, services.cluster, services.lease, member.calls.hasher
        )

    async def hash_kv(self, url: str, revision: int, cluster_id: int, caller: object, extra_seconds: float) -> KvHash:
        return self.tampered.get(self._member(url), lambda same: same)(await self._service(url).hash_kv(revision))

    async def digest(self, url: str, revision: int, *_: object) -> int | None:
        return None if self._member(url) in self.etcd_members else await self._service(url).digest(revision)

    async def members(self, url: str) -> tuple[int, list[Member]]:
        member = self._member(url)
        return member.opened.cluster_id + (member in self.in_other_cluster), self._service(url).members()

    async def state(self, url: str) -> MemberState | None:
        return (
            None
            if self._member(url) in self.etcd_members
            else MemberState.from_json(self._service(url).state().to_json())
        )

    async def metrics(self, url: str) -> str:
        member = self.load_balanced_to or self._member(url)
        return (
            f"\netcd_debugging_mvcc_current_revision {member.store.revision}\n"
            f"{self.auth_metric} {member.state.management.accounts.revision}\n"
            f'etcd_server_id{{server_id="{member.replica.node.id:x}"}} 1\n'
            f"etcd_server_proposals_applied_total {member.store.applied_index:e}\n"
        )


class Cluster:
    """A group, and the checks of its leader."""

    def __init__(self, group: Group, leader: MemberServer, follower: MemberServer) -> None:
        self.group, self.leader, self.follower = group, leader, follower
        self.peers = FakePeerClient(group)
        self.checks = self.checks_of(leader)

    def checks_of(self, member: MemberServer, interval_seconds: float = 0) -> CorruptionChecks:
        return CorruptionChecks(
            member.replica,
            member.state,
            cast(PeerClient, self.peers),
            member.calls.hasher.by_revision,
            lambda member_id: {},
            interval_seconds=interval_seconds,
            compaction_interval_seconds=0,
        )

    @property
    def alarmed(self) -> list[MemberServer | None]:
        return [self.group.by_id(alarm.memberID) for alarm in self.leader.state.alarms.raised()]
