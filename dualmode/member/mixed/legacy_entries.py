"""Compact the Raft log past entries that would crash a joining etcd member, which then gets a snapshot instead.

etcd 3.4 and 3.5 publish their attributes and the cluster version as v2 store requests, which etcd 3.7 cannot apply. No
member writes them once the cluster version is above 3.5. Similarly, after a downgrade, an etcd of the lower version
exits when it replays the entry that set the higher version.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.api import membershippb
from dualmode.member.replica.log_compaction import LogCompactor
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.legacy_requests import is_legacy
from dualmode.peer.identity_headers import release_of
from dualmode.raft import Entry, EntryType, MemoryStorage
from dualmode.runtime import log, periodic

_log = log.get("member")
_CHECK_INTERVAL_SECONDS: Final = 1.0
_LAST_V2_RELEASE: Final = (3, 5)
#: The tag of `InternalRaftRequest.cluster_version_set`, and an upper bound on the size of such an entry.
_VERSION_TAG: Final = b"\xa2\x51"
_VERSION_BYTES: Final = 256


def set_version(entry: Entry) -> str:
    """Return the cluster version that `entry` sets, or "" if it is another kind of entry."""
    data = entry.data
    if entry.type != EntryType.NORMAL or len(data) > _VERSION_BYTES or not (_VERSION_TAG in data or is_legacy(data)):
        return ""
    request = requests.decode(data).request
    return request.ver if isinstance(request, membershippb.ClusterVersionSetRequest) else ""


def last_unreadable(entries: Sequence[Entry], version: str) -> int:
    """Return the index up to which the log must be compacted for a cluster of `version`, or 0 if it need not be."""
    release = release_of(version)
    last = 0
    if release > _LAST_V2_RELEASE:
        last = max((entry.index for entry in entries if is_legacy(entry.data)), default=0)
    versions = [(entry.index, release_of(reported)) for entry in entries if (reported := set_version(entry))]
    if any(reported > release for _, reported in versions):
        last = max(last, versions[-1][0])  # An earlier snapshot would contain the higher version.
    return last


class LegacyEntryCompactor:
    """The task that removes such entries from one member's log."""

    def __init__(self, membership: Membership, storage: MemoryStorage, compactor: LogCompactor) -> None:
        self._membership = membership
        self._storage = storage
        self._compactor = compactor
        #: The cluster version for which the log was last checked.
        self._checked_version: str | None = None

    async def run(self) -> None:
        """Check the log whenever the cluster version changes, until cancelled."""
        while True:
            await self.check()
            await periodic.until(_CHECK_INTERVAL_SECONDS, self._has_new_version)

    def _has_new_version(self) -> bool:
        return self._membership.cluster_version != self._checked_version

    async def check(self) -> None:
        """Compact the log past the entries that are unreadable at the current cluster version, if there are any."""
        version = self._membership.cluster_version
        if version is None or version == self._checked_version:
            return
        storage = self._storage
        first = storage.first_index()
        entries = storage.entries(first, storage.last_index() + 1) if storage.last_index() >= first else []
        last = last_unreadable(entries, version)
        if last:
            await self._compactor.take_now()
            if self._compactor.newest.index < last:
                return  # The store has not applied them yet; retry later.
            if storage.first_index() <= last:
                storage.compact(last)
            _log.info("compacted the Raft log past entries that would crash joining etcd members", index=last)
        self._checked_version = version
