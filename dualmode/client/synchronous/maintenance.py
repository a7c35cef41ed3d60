"""Does: what a client does for who looks after a cluster: members, alarms, snapshots."""

from __future__ import annotations

from collections.abc import Sequence
from os import PathLike
from typing import TYPE_CHECKING, SupportsIndex

from dualmode.client.core.link import finish
from dualmode.client.values import Alarm, MemberInfo, Status

if TYPE_CHECKING:
    from dualmode.client.public.asynchronous import AsyncClient


class Maintenance:
    """A part of Client."""

    _inner: AsyncClient

    def members(self) -> list[MemberInfo]:
        """The members of the cluster."""
        return finish(self._inner.members())

    def add_member(self, *peer_urls: str, learner: bool = False) -> MemberInfo:
        """Makes room for a member that is then started with `initial_cluster_state="existing"`. A learner has no vote
        before `promote_member`."""
        return finish(self._inner.add_member(*peer_urls, learner=learner))

    def promote_member(self, member_id: SupportsIndex) -> None:
        """Gives a learner its vote. Raises EtcdError FAILED_PRECONDITION while it has not caught up."""
        finish(self._inner.promote_member(member_id))

    def update_member(self, member_id: SupportsIndex, peer_urls: Sequence[str]) -> None:
        """Says where the others reach a member."""
        finish(self._inner.update_member(member_id, peer_urls))

    def remove_member(self, member_id: SupportsIndex) -> None:
        """Takes a member out of the cluster, for good."""
        finish(self._inner.remove_member(member_id))

    def status(self) -> Status:
        """What the member that answers says of itself."""
        return finish(self._inner.status())

    def alarms(self) -> list[Alarm]:
        """What members are in trouble with: `NOSPACE`, `CORRUPT`. Writes are refused meanwhile."""
        return finish(self._inner.alarms())

    def disarm(self) -> list[Alarm]:
        """Ends all alarms, once their reason is gone; gives those that there were."""
        return finish(self._inner.disarm())

    def defragment(self, timeout: float = 600) -> None:
        """Gives back the disk space of deleted data, at the member that answers. etcd's members answer nobody else
        meanwhile."""
        finish(self._inner.defragment(timeout))

    def snapshot(self, file: str | PathLike[str]) -> int:
        """Saves all data into a file, as `etcdctl snapshot save` does; gives its size in bytes. The file appears under
        its name when it is whole. Raises EtcdError, OSError."""
        return finish(self._inner.snapshot(file))
