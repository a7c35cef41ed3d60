"""Tell from the newest revisions what is filling a store. Unlike `du`, this does not read all of it.

`ctl` reads them with its own credentials, because every user may see a member's findings, but not every key.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from typing import Final

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
from dualmode.ctl.keyspace.history import RangeHistory
from dualmode.ctl.keyspace.usage import Usage
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.output.report import counted, key_text

#: etcd may send them all in one response, and each can have 1.5 MiB.
_REVISIONS: Final = 100
_FOLDER_DEPTH: Final = 4
#: The newest revisions may hold only small, regular writes such as heartbeats, which do not explain a full store. So
#: they are reported only if they would make up this share of the store's size, had all revisions been like them.
_EXPLAINED_SHARE: Final = 0.25
#: As both key and range_end, this selects all keys.
_ALL: Final = b"\0"


async def describe_recent_writes(session: ConcurrentSession, url: str) -> str:
    """Return sentences on the newest writes at `url`, or "" if they cannot be read within the command's timeout."""
    with suppress(CallError), trio.move_on_after(session.options.command_timeout):
        async with session.connected(url) as cluster:
            return await _describe(cluster)
    return ""


async def _describe(cluster: Cluster) -> str:
    # A denied or compacted watch would become a finding itself, so other calls check for root and for the history.
    await cluster.call("/etcdserverpb.Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)
    history = RangeHistory(cluster, _ALL, _ALL)
    newest = await history.current_revision()
    oldest = max(1, newest - _REVISIONS)
    await range_of(cluster, _ALL, count_only=True, revision=oldest)

    written, created = Usage(b""), dict[bytes, int]()
    async with aclosing(history.events(oldest, newest)) as responses:
        async for events in responses:
            for kv in (event.kv for event in events):
                created.pop(kv.key, None)
                if kv.version:
                    written.add(kv.key, len(kv.value), kv.version)
                if kv.create_revision > oldest:
                    created[kv.key] = len(kv.key) + len(kv.value)
    status = await cluster.call("/etcdserverpb.Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
    least_bytes = _EXPLAINED_SHARE * status.dbSize * (newest - oldest) / newest
    return _sentences(newest - oldest, written, sum(created.values()), least_bytes)


def _sentences(revisions: int, written: Usage, created_bytes: int, least_bytes: float) -> str:
    """Name the deepest folder that has most of `written`. `created_bytes` of it are in new keys that still exist."""
    folders = written.by_prefix(_FOLDER_DEPTH, min_percent=51)
    total_bytes, (folder, used) = folders[0][1].total_bytes, folders[-1]
    if total_bytes <= least_bytes:
        return ""
    place = f", {used.total_bytes / total_bytes:.0%} of it under {key_text(folder)}" if folder else ""
    return (
        f"The last {counted(revisions, 'revision')} wrote {format_size(total_bytes)}{place}. "
        f"{created_bytes / total_bytes:.0%} is in new keys that still exist, and a compaction frees only the rest. "
        "Earlier writes may differ."
    )
