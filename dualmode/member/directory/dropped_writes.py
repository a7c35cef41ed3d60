"""Save the uncommitted end of a log that the cluster has replaced.

Such entries are normal after a leader's crash, and no client was told that they succeeded. But the commit index reaches
the disk late, so the last writes that a rollback has lost can look the same.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio
from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.member.directory.term_starts import excludes
from dualmode.raft import Entry, EntryType, MemoryStorage
from dualmode.raft.log_end import LogEnd
from dualmode.runtime import log
from dualmode.runtime.directories import write_durably

NAME: Final = "dropped-writes.jsonl"

_log = log.get("member")


async def save_dropped_writes(member_dir: Path, storage: MemoryStorage, term_starts: Collection[LogEnd]) -> None:
    """Save the uncommitted writes of `storage` that a log with these `term_starts` lacks, if there are any."""
    committed, last_index = storage.initial_state()[0].commit, storage.last_index()
    tail = storage.entries(committed + 1, last_index + 1) if last_index > committed else []
    if dropped := [entry for entry in tail if excludes(term_starts, LogEnd(entry.term, entry.index))]:
        await trio.to_thread.run_sync(_save, member_dir / NAME, dropped)


def _save(path: Path, entries: Sequence[Entry]) -> None:
    from google.protobuf.json_format import MessageToJson  # deferred: few starts need it

    lines = []
    for entry in entries:
        with suppress(DecodeError):
            request = etcdserverpb.InternalRaftRequest.FromString(entry.data if entry.type == EntryType.NORMAL else b"")
            if request.HasField("put") or request.HasField("delete_range") or request.HasField("txn"):
                lines.append(MessageToJson(request, indent=None, preserving_proto_field_name=True) + "\n")
    if not lines:
        return
    try:
        write_durably(path, "".join(lines), 0o600)
        outcome = {"saved_in": str(path)}
    except OSError as error:
        outcome = {"not_saved": str(error)}
    _log.warning(
        "dropping uncommitted writes, which is normal after a crash. They can have been acknowledged only if another "
        "member's volume was restored from a copy",
        count=len(lines),
        **outcome,
    )
