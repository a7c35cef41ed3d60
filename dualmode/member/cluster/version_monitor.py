"""Determine the cluster version and, on the leader, propose changes to it (etcd's `monitorVersions`).

The cluster version is the lowest version among the members. It rises only when every member has responded. Enabling a
downgrade lowers it by one minor version immediately, so that members of that version can join, and the downgrade ends
when all members report that version.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from dualmode import limits
from dualmode.errors import PeerError, RpcError
from dualmode.member.cluster.announcing import Announcer
from dualmode.member.cluster.cluster_version import cluster_version_of, counts_as, has_arrived, next_version
from dualmode.member.replica.replica import Replica
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp

_log = log.get("member")


class VersionMonitor:
    """The task that checks the members' versions every few seconds, and when this member becomes the leader."""

    def __init__(
        self,
        replica: Replica,
        client: PeerClient,
        announcer: Announcer,
        highest: str,
        downgrade_check_seconds: float = limits.VERSION_CHECK_SECONDS,
    ) -> None:
        """Create the monitor. During a downgrade it checks every `downgrade_check_seconds`."""
        self._downgrade_check_seconds = downgrade_check_seconds or limits.VERSION_CHECK_SECONDS
        self._replica = replica
        self._client = client
        self._announcer = announcer
        self._highest = highest
        self._wake = WakeUp()
        #: By member ID; None if the member did not respond to the last check.
        self.versions: dict[int, str | None] = {}
        self.on_version: Callable[[], None] = lambda: None
        replica.leadership.on_change.append(self._on_leadership)

    def _on_leadership(self, is_leading: bool) -> None:
        if is_leading:
            self._wake.set()

    async def run(self) -> None:
        """Check the versions while this member is the leader, until cancelled."""
        while True:
            is_downgraded = self._replica.applier.downgrade.is_enabled
            with trio.move_on_after(self._downgrade_check_seconds if is_downgraded else limits.VERSION_CHECK_SECONDS):
                await self._wake.wait()
            if self._replica.is_leader:
                await self._check()

    async def _check(self) -> None:
        await self._ask_all()
        applier = self._replica.applier
        decided, target = cluster_version_of(self.versions), applier.downgrade.target_version
        wanted = next_version(applier.membership.cluster_version, decided, target)
        if not self._replica.is_leader:
            return
        try:
            if wanted is not None:
                await self._announcer.announce_version(wanted)
            elif target and has_arrived(self.versions, target):
                await self._announcer.end_downgrade()
        except RpcError as error:
            _log.warning("failed to update the cluster version; retrying", cluster_version=wanted, error=error.message)

    async def _ask_all(self) -> None:
        own = counts_as(self._highest, self._replica.applier.membership.cluster_version)
        versions: dict[int, str | None] = {self._replica.node.id: own}
        async with trio.open_nursery() as nursery:
            for member in self._replica.applier.membership.members():
                if member.id not in versions:
                    versions[member.id] = None
                    nursery.start_soon(self._ask, member, versions)
        self.versions = versions

    async def _ask(self, member: Member, versions: dict[int, str | None]) -> None:
        for url in member.peer_urls:
            try:
                versions[member.id] = (await self._client.version(url)).get("etcdserver")
                return
            except PeerError as error:
                _log.debug("cannot get a member's version", url=url, error=str(error))
