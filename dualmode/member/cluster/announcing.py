"""Publish this member's name and client URLs, and the cluster version, through the Raft log.

etcd 3.4 understands these updates only as v2 store writes and etcd 3.7 only as v3 requests; each crashes on the other
form. 3.5 and 3.6 accept both. The cluster version determines the form. A new cluster has no version yet, so the member
briefly waits to learn its peers' releases and uses the v2 form only if one of them needs it. A member that will hold
the version at 3.4 uses it anyway, because that etcd may later replay the entry.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, Final

import trio

from dualmode.api import etcdserverpb, membershippb
from dualmode.errors import RpcError
from dualmode.member.replica.replica import Replica
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.replicated import ReplicatedState
from dualmode.member.state.requests import RequestMessage
from dualmode.peer.identity_headers import is_before
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import log

_log = log.get("member")
_RETRY_SECONDS: Final = 0.1
#: How long a member of a new cluster waits to learn the releases of its peers.
PEER_VERSIONS_TIMEOUT_SECONDS: Final = 2.0


class Announcer:
    """The publisher of a member's attributes and of the cluster version."""

    def __init__(
        self,
        replica: Replica,
        state: ReplicatedState,
        next_request_id: Callable[[], int],
        server_version: Callable[[int], str | None],
        highest_cluster_version: str = "",
    ) -> None:
        """Create the announcer.

        `server_version` returns the release that a peer reported, or None if it has not yet.
        """
        self._replica = replica
        self._state = state
        self._next_request_id = next_request_id
        self._server_version = server_version
        self._keeps_3_4 = highest_cluster_version == "3.4"

    async def publish(self, name: str, client_urls: Sequence[str]) -> None:
        """Publish this member's name and client URLs, retrying until the entry is applied locally."""
        await self._replica.leadership.wait_for_leader()
        headers = self._state.headers
        while True:
            try:
                await self._announce_member(name, client_urls)
                break
            except RpcError as error:
                _log.warning(
                    "failed to publish local member to cluster through raft, trying again", error=error.message
                )
                await trio.sleep(_RETRY_SECONDS)
        _log.info(
            "published local member to cluster through raft",
            local_member_id=f"{headers.member_id:x}",
            local_member_attributes=f"{{Name:{name} ClientURLs:[{' '.join(client_urls)}]}}",
            cluster_id=f"{headers.cluster_id:x}",
        )

    async def _announce_member(self, name: str, client_urls: Sequence[str]) -> None:
        member_id = self._state.headers.member_id
        attributes = membershippb.Attributes(name=name, client_urls=client_urls)
        request = membershippb.ClusterMemberAttrSetRequest(member_ID=member_id, member_attributes=attributes)
        fields: dict[str, Any] = {"name": name}
        if client_urls:
            fields["clientURLs"] = list(client_urls)
        path = f"/0/members/{member_id:x}/attributes"
        await self._announce(request, path, json.dumps(fields, separators=(",", ":")))

    async def announce_version(self, version: str) -> None:
        """Set the cluster version and wait until it is applied locally. Raises `RpcError` if the proposal fails."""
        request = membershippb.ClusterVersionSetRequest(ver=version)
        await self._announce(request, "/0/version", version)
        _log.info("updated cluster version", cluster_version=version)

    async def set_version_if_alone(self, version: str) -> None:
        """Set the cluster version if there is none and this is the only member, retrying until it is applied."""
        membership = self._state.membership
        while membership.cluster_version is None and len(membership) == 1:
            try:
                await self.announce_version(version)
            except RpcError:
                await trio.sleep(_RETRY_SECONDS)

    async def end_downgrade(self) -> None:
        """Mark the downgrade as finished. Raises `RpcError` if the proposal fails."""
        request = membershippb.DowngradeInfoSetRequest(enabled=False)
        reply = AwaitableReply()
        self._replica.pending.propose(request.SerializeToString(), request, reply)
        await reply.result()
        _log.info("the downgrade is complete")

    async def has_old_members(self) -> bool:
        """Return whether any member may be older than 3.5. Without a cluster version, wait briefly to find out."""
        membership = self._state.membership
        if membership.knows_releases:
            return membership.has_old_members
        return self._keeps_3_4 or await is_any_before_3_5(membership, self._replica.node.id, self._server_version)

    async def _announce(self, request: RequestMessage, path: str, value: str) -> None:
        reply = AwaitableReply()
        if await self._needs_v2_request():
            request_id = self._next_request_id()
            data = _v2_request(request_id, path, value)
            self._replica.pending.propose_encoded(data, request_id, request, reply)
        else:
            self._replica.pending.propose(request.SerializeToString(), request, reply)
        await reply.result()

    async def _needs_v2_request(self) -> bool:
        membership, own_id = self._state.membership, self._replica.node.id
        # A member that has just joined learns the cluster version from the log, so wait for that.
        while membership.get(own_id) is None:  # noqa: ASYNC110  # there is no event for it
            await trio.sleep(_RETRY_SECONDS)
        return await self.has_old_members()


def _v2_request(request_id: int, path: str, value: str) -> bytes:
    """Encode a v2 store write, with every field that etcd's encoder writes."""
    request = etcdserverpb.Request(
        ID=request_id,
        Method="PUT",
        Path=path,
        Val=value,
        Dir=False,
        PrevValue="",
        PrevIndex=0,
        Expiration=0,
        Wait=False,
        Since=0,
        Recursive=False,
        Sorted=False,
        Quorum=False,
        Time=0,
        Stream=False,
    )
    return bytes(request.SerializeToString())


async def is_any_before_3_5(membership: Membership, own_id: int, server_version: Callable[[int], str | None]) -> bool:
    """Return whether a peer is older than 3.5. A peer that does not report its release in time counts as newer."""
    versions: list[str | None] = [None]
    with trio.move_on_after(PEER_VERSIONS_TIMEOUT_SECONDS):
        while True:
            versions = [server_version(member.id) for member in membership.members() if member.id != own_id]
            if None not in versions:
                break
            await trio.sleep(_RETRY_SECONDS)
    return any(version is not None and is_before(version, 3, 5, 0) for version in versions)
