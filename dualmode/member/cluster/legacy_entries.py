"""Does: has this member's log let go of entries that members of etcd end at.

Members of 3.4 and 3.5 write their names, and the cluster's version, as requests to the v2 store. 3.7 does not know
these any more. Once the cluster's version is above 3.5 nobody writes them. And where the cluster has come down to a
release, members of that release end themselves at the version from before. Who joins then, and would be sent the log
with such entries, gets a snapshot that lies behind them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from dualmode.member.replica.log_compaction import LogCompactor
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.legacy_requests import is_legacy
from dualmode.peer.identity_headers import release_of
from dualmode.raft import Entry, EntryType, MemoryStorage
from dualmode.runtime import log

_log = log.get("member")
_CHECK_INTERVAL_SECONDS: Final = 1.0
_LAST_TO_WRITE_THEM: Final = (3, 5)
#: Of the field of an InternalRaftRequest that has the cluster's version, and more than such an entry's length.
_VERSION_TAG: Final = b"\xa2\x51"
_VERSION_BYTES: Final = 256


def set_version(entry: Entry) -> str:
    """The version that this entry gives the cluster; empty for any other."""
    data = entry.data
    if entry.type != EntryType.NORMAL or len(data) > _VERSION_BYTES or not (_VERSION_TAG in data or is_legacy(data)):
        return ""
    decoded = requests.decode(data)
    return str(decoded.request.ver) if decoded.kind == requests.CLUSTER_VERSION_SET else ""


def last_unreadable(entries: Sequence[Entry], version: str) -> int:
    """Up to which index the log has to go for members that join a cluster of this `version`; 0: they can read it."""
    release = release_of(version)
    last = 0
    if release > _LAST_TO_WRITE_THEM:
        last = max((entry.index for entry in entries if is_legacy(entry.data)), default=0)
    versions = [(entry.index, release_of(reported)) for entry in entries if (reported := set_version(entry))]
    if any(reported > release for _, reported in versions):
        last = max(last, versions[-1][0])  # a snapshot of before would have the higher version
    return last


class LegacyEntryCompactor:
    """Of one member. `run` is its task."""

    def __init__(self, membership: Membership, storage: MemoryStorage, compactor: LogCompactor) -> None:
        self._membership = membership
        self._storage = storage
        self._compactor = compactor
        #: The version of the cluster for which the log was looked through.
        self._done_for: str | None = None

    async def run(self) -> None:
        """Works until cancelled."""
        while True:
            await self.check()
            await trio.sleep(_CHECK_INTERVAL_SECONDS)

    async def check(self) -> None:
        """Returns when none is left, if the cluster has come so far."""
        version = self._membership.cluster_version
        if version is None or version == self._done_for:
            return
        storage = self._storage
        first = storage.first_index()
        entries = storage.entries(first, storage.last_index() + 1) if storage.last_index() >= first else []
        last = last_unreadable(entries, version)
        if last:
            self._compactor.shorten()
            await self._compactor.wait_until_taken()
            if self._compactor.newest.index < last:
                return  # the store is behind: another time
            if storage.first_index() <= last:
                storage.compact(last)
            _log.info("compacted the Raft log past entries that would crash joining etcd members", index=last)
        self._done_for = version
