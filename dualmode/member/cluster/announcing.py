"""Does: tells the cluster, through the log, who this member is and which version the cluster has.

Members of etcd 3.4 understand these only as writes to the v2 store, those of 3.7 only as requests of their own, and
each ends itself at the other's form; 3.5 and 3.6 take both. The cluster's version says which one all understand. A new
cluster has none yet: there the members are heard first, for a moment, and the old form is for those that need it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, Final

import trio
from google.protobuf.message import Message

from dualmode.api import etcdserverpb, membershippb
from dualmode.errors import RpcError
from dualmode.member.replica.replica import Replica
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.identity_headers import is_before
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import log

_log = log.get("member")
_RETRY_SECONDS: Final = 0.1
#: How long a member of a new cluster waits to learn the releases of its peers.
PEER_VERSIONS_TIMEOUT_SECONDS: Final = 2.0


class Announcer:
    """What one member has to say about itself and the cluster."""

    def __init__(
        self, replica: Replica, next_request_id: Callable[[], int], server_version: Callable[[int], str | None]
    ) -> None:
        """`server_version` gives the release of another member, as it has said itself; None: it has not been heard."""
        self._replica = replica
        self._next_request_id = next_request_id
        self._server_version = server_version

    async def publish(self, name: str, client_urls: Sequence[str]) -> None:
        """Returns when it is applied here. Goes on trying while it does not get through; raises nothing but
        cancellation."""
        replica = self._replica
        await replica.leadership.wait_for_leader()
        headers = replica.applier.headers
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
        member_id = self._replica.applier.headers.member_id
        attributes = membershippb.Attributes(name=name, client_urls=client_urls)
        request = membershippb.ClusterMemberAttrSetRequest(member_ID=member_id, member_attributes=attributes)
        fields: dict[str, Any] = {"name": name}
        if client_urls:
            fields["clientURLs"] = list(client_urls)
        path = f"/0/members/{member_id:x}/attributes"
        await self._announce(requests.CLUSTER_MEMBER_ATTR_SET, request, path, json.dumps(fields, separators=(",", ":")))

    async def announce_version(self, version: str) -> None:
        """Returns when it is applied here. Raises `RpcError` when it did not get through."""
        request = membershippb.ClusterVersionSetRequest(ver=version)
        await self._announce(requests.CLUSTER_VERSION_SET, request, "/0/version", version)
        _log.info("updated cluster version", cluster_version=version)

    async def end_downgrade(self) -> None:
        """All members have the version of the downgrade. Raises as `announce_version`."""
        request = membershippb.DowngradeInfoSetRequest(enabled=False)
        reply = AwaitableReply()
        self._replica.pending.propose(requests.DOWNGRADE_INFO_SET, request.SerializeToString(), request, reply)
        await reply.result()
        _log.info("the downgrade is complete")

    async def has_old_members(self) -> bool:
        """Whether a member is of a release before 3.5. While the cluster's version is not decided, the members are
        heard first."""
        membership = self._replica.applier.membership
        if membership.knows_releases:
            return membership.has_old_members
        return await is_any_before_3_5(membership, self._replica.node.id, self._server_version)

    async def _announce(self, kind: int, request: Message, path: str, value: str) -> None:
        reply = AwaitableReply()
        if await self._needs_v2_request():
            request_id = self._next_request_id()
            data = _v2_request(request_id, path, value)
            self._replica.pending.propose_encoded(data, request_id, kind, request, reply)
        else:
            self._replica.pending.propose(kind, request.SerializeToString(), request, reply)
        await reply.result()

    async def _needs_v2_request(self) -> bool:
        membership, own_id = self._replica.applier.membership, self._replica.node.id
        # Who has just joined has not heard the log yet, which knows the version.
        while membership.get(own_id) is None:  # noqa: ASYNC110 - nobody tells
            await trio.sleep(_RETRY_SECONDS)
        return await self.has_old_members()


def _v2_request(request_id: int, path: str, value: str) -> bytes:
    """A write to etcd's v2 store, with all the fields that its encoder writes."""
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
    """Waits a moment for those that have not said it yet; who stays silent is taken for a newer one."""
    versions: list[str | None] = [None]
    with trio.move_on_after(PEER_VERSIONS_TIMEOUT_SECONDS):
        while True:
            versions = [server_version(one.id) for one in membership.members() if one.id != own_id]
            if None not in versions:
                break
            await trio.sleep(_RETRY_SECONDS)
    return any(version is not None and is_before(version, 3, 5, 0) for version in versions)
