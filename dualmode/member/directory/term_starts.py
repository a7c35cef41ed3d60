"""Notice that a cluster has continued without entries that a member knows to be committed.

Raft rules that out unless a volume was rolled back. Terms never decrease along one log, so an entry of a later term at
or before a committed index proves it. The two entries around the start of a term are the best evidence. Each store
remembers those of recent terms, because the log itself is soon compacted, and a snapshot message carries that list in
its `context`, which etcd ignores.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Set
from typing import Final

from dualmode.member.state.buckets import BucketRows
from dualmode.raft import Message, RawNode
from dualmode.raft.log_end import LogEnd

MAX_TERMS: Final = 256
_BUCKET: Final = b"dualmode"
_ROW: Final = b"termStarts"
_POSITION: Final = struct.Struct(">QQ")


def read(rows: BucketRows) -> bytes:
    """Return the encoded list of a store."""
    return rows.bucket_get(_BUCKET, _ROW) or b""


def write(rows: BucketRows, encoded: bytes) -> None:
    """Replace the list of a store, as part of the current batch."""
    rows.bucket_put(_BUCKET, _ROW, encoded[-2 * MAX_TERMS * _POSITION.size :])


def decode(encoded: bytes) -> tuple[LogEnd, ...]:
    """Return the positions in an encoded list, oldest first, or none if it is malformed."""
    return () if len(encoded) % _POSITION.size else tuple(LogEnd(*one) for one in _POSITION.iter_unpack(encoded))


def note_applied(rows: BucketRows, term: int, index: int, previous_term: int) -> None:
    """Add an applied entry and the one before it to the list of a store, unless the list has its term."""
    encoded = read(rows)
    if all(last.term < term for last in decode(encoded[-_POSITION.size :])):
        write(rows, encoded + _POSITION.pack(previous_term, index - 1) + _POSITION.pack(term, index))


def excludes(positions: Iterable[LogEnd], entry: LogEnd) -> bool:
    """Return whether a log with entries at `positions` cannot have `entry`. A term of 0 is unknown."""
    return any(0 < entry.term < term and index <= entry.last_index for term, index in positions)


def have_forked(first: Set[LogEnd], second: Set[LogEnd]) -> bool:
    """Return whether the positions in two logs cannot all be in one."""
    sides = first - second, second - first
    return any(excludes(one, entry) for one, other in (sides, sides[::-1]) for entry in other)


def committed_of(node: RawNode) -> LogEnd:
    """Return the last entry that `node` knows to be committed."""
    return LogEnd(node.core.log.term_or_zero(node.committed), node.committed)


def lacks_committed_entry(message: Message, node: RawNode) -> bool:
    """Return whether an append or a snapshot shows that its sender leads without an entry that `node` has committed."""
    own = {committed_of(node)}
    if message.snapshot is not None:
        theirs = {*decode(message.context), LogEnd(message.snapshot.metadata.term, message.snapshot.metadata.index)}
    else:
        overlap = message.entries[: max(0, node.committed - message.index)]
        term, index = (overlap[-1].term, overlap[-1].index) if overlap else (message.log_term, message.index)
        theirs, index = {LogEnd(term, index)}, min(index, node.committed)
        own.add(LogEnd(node.core.log.term_or_zero(index), index))
    return message.term >= node.term and have_forked(own, theirs)
