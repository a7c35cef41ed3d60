"""Decides: which checks do not count for what comes out of the log, because members of etcd do not make them.

Members that judge an entry differently hold different data for good. Some releases of etcd do what later ones, and
ours, refuse. So ours refuse it before it is proposed (`member.cluster.prechecks`), and where such a release is
in the cluster the check does not count for entries. Which checks these are is itself an entry of the log (`encode`), so
every member judges by the same, and a replay decides what was decided.

To etcd's members that entry is a LeaseCheckpoint of no lease, with a field that they do not know.
"""

from __future__ import annotations

from typing import Final

from dualmode.member.state.buckets import BucketRows
from dualmode.runtime.varints import read_varint, varint

#: Whether a user may do what a transaction inside a transaction does.
NESTED_RIGHTS: Final = 1
#: In a transaction: whether a user may have the record before a put, or tie a key to a lease.
PUT_RIGHTS: Final = 2
#: Whether a transaction inside a transaction puts anything, while NOSPACE is raised.
NESTED_SPACE: Final = 4
#: Any right, while an alarm is raised; and an alarm itself, while another type is in force (`alarms.py`).
RIGHTS_UNDER_ALARM: Final = 8
#: In a transaction that writes: whether its ranges can be read. Who takes it from a client does check that, and the
#: others do not: no verdict is like all of theirs, and this one changes none of ours.
RANGES: Final = 16
#: Whether there can be any key in what a role is permitted.
PERMITTED_KEYS: Final = 32
#: Whether a member that gets other peer URLs is a learner (`cluster/conf_changes.py`).
UPDATED_LEARNERS: Final = 64

_ALL: Final = (
    NESTED_RIGHTS | PUT_RIGHTS | NESTED_SPACE | RIGHTS_UNDER_ALARM | RANGES | PERMITTED_KEYS | UPDATED_LEARNERS
)

_BUCKET: Final = b"cluster"
_ROW: Final = b"uncheckedByMembers"

#: InternalRaftRequest.lease_checkpoint, empty: no member ever proposes that for a lease.
_LEAD: Final = b"\x5a\x00\xa2\x06"
#: Of the numbers that protobuf leaves to whoever wants one of their own.
FIELD: Final = 50_000
_TAG: Final = varint(FIELD << 3)


class MissingChecks:
    """The checks that do not count now, kept in the store."""

    def __init__(self, rows: BucketRows) -> None:
        self._rows = rows
        #: Any of the above, or 0: all of them count.
        self.checks = 0
        #: Whether the store has it. A snapshot of an etcd has not.
        self.is_kept = False
        self.load()

    def load(self) -> None:
        """Reads it anew: at the start, and after the store's content was replaced. What a snapshot does not say stays
        as it was."""
        stored = self._rows.bucket_get(_BUCKET, _ROW)
        self.is_kept = stored is not None
        if stored is not None:
            self.checks = int(stored)

    def set(self, checks: int) -> None:
        """A log entry has said so."""
        self.checks = checks & _ALL
        self.is_kept = True
        self._rows.bucket_put(_BUCKET, _ROW, b"%d" % self.checks)


def encode(checks: int, request_id: int) -> bytes:
    """The data of the entry."""
    header = b"\x08" + varint(request_id)
    return _LEAD + varint(len(header)) + header + _TAG + varint(checks)


def read(data: bytes) -> tuple[int, int] | None:
    """(the checks, the request's id) where an entry is such a one."""
    if data[:4] != _LEAD:
        return None
    try:
        length, start = read_varint(data, 4)
        request_id, end = read_varint(data, start + 1)
        if end != start + length or data[end : end + len(_TAG)] != _TAG:
            return None
        checks, end = read_varint(data, end + len(_TAG))
    except IndexError:
        return None
    return (checks, request_id) if end == len(data) else None
