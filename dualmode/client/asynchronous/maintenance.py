"""Does: what a client does for who looks after a cluster: members, alarms, snapshots."""

from __future__ import annotations

from collections.abc import Sequence
from os import PathLike
from typing import Any, Final, SupportsIndex

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.snapshots import save_snapshot
from dualmode.client.values import Alarm, MemberInfo, Status

_CLUSTER: Final = "/etcdserverpb.Cluster/Member"
_MAINTENANCE: Final = "/etcdserverpb.Maintenance/"
_LIST_ALARMS, _END_ALARM = 0, 2


class AsyncMaintenance:
    """A part of AsyncClient."""

    @property
    def cluster(self) -> Cluster:
        """What makes the calls."""
        raise NotImplementedError

    async def members(self) -> list[MemberInfo]:
        """The members of the cluster."""
        request = pb.MemberListRequest(linearizable=True)
        answer = await self.cluster.call(_CLUSTER + "List", request, pb.MemberListResponse, repeatable=True)
        return [MemberInfo.of(one) for one in answer.members]

    async def add_member(self, *peer_urls: str, learner: bool = False) -> MemberInfo:
        """Makes room for a member that is then started with `initial_cluster_state="existing"`. A learner has no vote
        before `promote_member`."""
        request = pb.MemberAddRequest(peerURLs=peer_urls, isLearner=learner)
        return MemberInfo.of((await self.cluster.call(_CLUSTER + "Add", request, pb.MemberAddResponse)).member)

    async def promote_member(self, member_id: SupportsIndex) -> None:
        """Gives a learner its vote. Raises EtcdError FAILED_PRECONDITION while it has not caught up."""
        request = pb.MemberPromoteRequest(ID=member_id.__index__())
        await self.cluster.call(_CLUSTER + "Promote", request, pb.MemberPromoteResponse)

    async def update_member(self, member_id: SupportsIndex, peer_urls: Sequence[str]) -> None:
        """Says where the others reach a member."""
        if isinstance(peer_urls, str):
            raise TypeError("peer_urls is a list of URLs")
        request = pb.MemberUpdateRequest(ID=member_id.__index__(), peerURLs=peer_urls)
        await self.cluster.call(_CLUSTER + "Update", request, pb.MemberUpdateResponse)

    async def remove_member(self, member_id: SupportsIndex) -> None:
        """Takes a member out of the cluster, for good."""
        request = pb.MemberRemoveRequest(ID=member_id.__index__())
        await self.cluster.call(_CLUSTER + "Remove", request, pb.MemberRemoveResponse)

    async def status(self) -> Status:
        """What the member that answers says of itself."""
        path = _MAINTENANCE + "Status"
        answer = await self.cluster.call(path, pb.StatusRequest(), pb.StatusResponse, repeatable=True)
        header = answer.header
        return Status(answer.version, header.member_id, answer.leader, header.revision, answer.raftTerm, answer.dbSize)

    async def alarms(self) -> list[Alarm]:
        """What members are in trouble with: `NOSPACE`, `CORRUPT`. Writes are refused meanwhile."""
        answer = await self._alarm(action=_LIST_ALARMS)
        return [_alarm_of(one) for one in answer.alarms]

    async def disarm(self) -> list[Alarm]:
        """Ends all alarms, once their reason is gone; gives those that there were."""
        raised = (await self._alarm(action=_LIST_ALARMS)).alarms
        for one in raised:
            await self._alarm(action=_END_ALARM, memberID=one.memberID, alarm=one.alarm)
        return [_alarm_of(one) for one in raised]

    async def defragment(self, timeout: float = 600) -> None:
        """Gives back the disk space of deleted data, at the member that answers. etcd's members answer nobody else
        meanwhile."""
        request = pb.DefragmentRequest()
        await self.cluster.call(_MAINTENANCE + "Defragment", request, pb.DefragmentResponse, timeout=timeout)

    async def snapshot(self, file: str | PathLike[str]) -> int:
        """Saves all data into a file, as `etcdctl snapshot save` does; gives its size in bytes. The file appears under
        its name when it is whole. Raises EtcdError, OSError."""
        return await save_snapshot(self.cluster, file)

    async def _alarm(self, **fields: int) -> Any:
        return await self.cluster.call(_MAINTENANCE + "Alarm", pb.AlarmRequest(**fields), pb.AlarmResponse)


def _alarm_of(message: Any) -> Alarm:
    return Alarm(message.memberID, pb.AlarmType(message.alarm).name)
