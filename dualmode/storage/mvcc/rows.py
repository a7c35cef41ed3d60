"""Decides: the schema: every kind of row in the backend's one ordered key space, in one table.

    prefix  row              key behind the prefix                          value
    ------  ---------------  ---------------------------------------------  -------------------------------------------
    K       head             user key                                       newest KeyValue or its place, live keys only
    R       revision         main (8) "_" sub (8), "t" behind a deletion    KeyValue as in etcd's bucket `key`
    H       history          escaped user key, inverted main (8), sub (8)   empty, or "t" for a deletion
    A       lease attachment lease id (8), user key                         empty
    B       bucket           bucket name, 0x00, key in the bucket           as in etcd's bucket of that name
    M       state            (nothing)                                      what `State` holds, written by every pass

Numbers are big-endian. Revision rows are etcd's records byte for byte, so hashes and snapshots need no translation.

History rows must sort by (key, newest revision first) for keys of any bytes: a 0x00 in the key becomes 0x00 0xFF and
the key ends with 0x00 0x01, which sorts below every continuation; revisions are inverted, so that a forward seek to
(key, revision) lands on the newest version that is not newer: RocksDB walks forwards faster than backwards.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dualmode.errors import CorruptionError, StorageError
from dualmode.storage.failures import REPLACE_OR_RESTORE
from dualmode.storage.migration import FORMAT, STATE_ROW

#: All buckets that etcd 3.5 makes at its start, by name: the order in which it writes and hashes them.
ETCD_BUCKETS: Final = (
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    b"key",
    b"lease",
    b"members",
    b"members_removed",
    b"meta",
)

HEAD: Final = b"K"
HEAD_END: Final = b"L"
REVISION: Final = b"R"
REVISION_END: Final = b"S"
HISTORY: Final = b"H"
HISTORY_END: Final = b"I"
ATTACHMENT: Final = b"A"
BUCKET: Final = b"B"
STATE: Final = STATE_ROW
#: All records, in the order in which they were written.
RECORDS: Final = (REVISION, REVISION_END)
#: What grows with keys and their history, as intervals of rows.
GROWING: Final = ((HEAD, HEAD_END), RECORDS, (HISTORY, HISTORY_END), (ATTACHMENT, HISTORY))

TOMBSTONE_MARK: Final = b"t"
#: Length of a revision row's key for a put: prefix, main, "_", sub. A deletion has one byte more.
PUT_REVISION_ROW_BYTES: Final = 18

_KEY_END: Final = b"\x00\x01"
_REVISION: Final = struct.Struct(">cQcQ")
_pack_revision: Final[Callable[[bytes, int, bytes, int], bytes]] = _REVISION.pack
_HISTORY_REVISION: Final = struct.Struct(">QQ")
#: Of numbers as `~` inverts them: below zero, whose eight bytes are those of 2**64 - 1 - number.
_pack_inverted: Final[Callable[[int, int], bytes]] = struct.Struct(">qq").pack
_UINT64: Final = (1 << 64) - 1
#: A byte with all its bits inverted, by its number.
_INVERTED: Final = bytes(range(255, -1, -1))

#: What one etcd record costs besides key and value: bbolt's leaf element. Counted so that a quota means the same.
RECORD_OVERHEAD_BYTES: Final = 16


def revision_row(main: int, sub: int) -> bytes:
    """The key of the revision row of a put; a deletion's ends with `TOMBSTONE_MARK` on top."""
    return _pack_revision(b"R", main, b"_", sub)


def revision_of(row: bytes) -> tuple[int, int, bool]:
    """(main, sub, is deletion) of a revision row's key."""
    try:
        _, main, _, sub = _REVISION.unpack_from(row)
    except struct.error:
        raise CorruptionError(f"the store has a record with the invalid key {row!r}; {REPLACE_OR_RESTORE}") from None
    return main, sub, len(row) > PUT_REVISION_ROW_BYTES


def history_prefix(key: bytes) -> bytes:
    """All history rows of `key` begin with this, and no others do."""
    if 0 in key:
        key = key.replace(b"\x00", b"\x00\xff")
    return b"H" + key + _KEY_END


def key_of_history(prefix: bytes) -> bytes:
    """Whose history rows begin with this."""
    key = prefix[1 : -len(_KEY_END)]
    return key.replace(b"\x00\xff", b"\x00") if 0 in key else key


def history_row(key: bytes, main: int, sub: int) -> bytes:
    """The key of the history row of one version."""
    if 0 in key:
        key = key.replace(b"\x00", b"\x00\xff")
    return b"H" + key + _KEY_END + _pack_inverted(~main, ~sub)


def history_row_of(key: bytes, record_name: bytes) -> bytes:
    """The same, for less, for who has the revision as etcd names a record: the key of its row without the prefix."""
    inverted = record_name.translate(_INVERTED)
    return history_prefix(key) + inverted[:8] + inverted[9:17]


def deletion_rows(keys: list[bytes], main: int, first_sub: int) -> tuple[list[bytes], list[bytes]]:
    """(revision rows, history rows) of the deletion of these keys at one revision, for less than one by one."""
    lead, tail = b"R%b_" % main.to_bytes(8, "big"), _KEY_END + (_UINT64 - main).to_bytes(8, "big")
    subs = range(first_sub, first_sub + len(keys))
    escaped = [key.replace(b"\x00", b"\x00\xff") if 0 in key else key for key in keys]
    return (
        [b"%b%bt" % (lead, sub.to_bytes(8, "big")) for sub in subs],
        [b"H%b%b%b" % (key, tail, (_UINT64 - sub).to_bytes(8, "big")) for sub, key in zip(subs, escaped, strict=True)],
    )


def history_of(row: bytes) -> tuple[bytes, int, int]:
    """(history prefix, main, sub) of a history row's key."""
    inverted_main, inverted_sub = _HISTORY_REVISION.unpack_from(row, len(row) - 16)
    return row[:-16], _UINT64 - inverted_main, _UINT64 - inverted_sub


def attachment_prefix(lease: int) -> bytes:
    """All attachment rows of a lease begin with this."""
    return b"A" + (lease & _UINT64).to_bytes(8, "big")


def bucket_prefix(bucket: bytes) -> bytes:
    """All rows of one of etcd's small buckets (lease, alarm, auth, authUsers, members ...) begin with this."""
    return b"B" + bucket + b"\x00"


@dataclass(slots=True)
class State:
    """What every pass writes beside its data, so that after a crash data and numbers fit together."""

    applied_index: int = 0
    applied_term: int = 0
    revision: int = 1
    compacted: int = -1  #: the revision asked for; -1: never
    compaction_main: int = 0  #: where the removal of rows goes on ...
    compaction_sub: int = 0
    compaction_finished: int = -1  #: ... and the revision it has finished
    record_bytes: int = 0  #: sum over all revision rows, see `RECORD_OVERHEAD_BYTES`
    record_count: int = 0

    def encode(self) -> bytes:
        """The value of the state row."""
        return _STATE.pack(
            FORMAT,
            self.applied_index,
            self.applied_term,
            self.revision,
            self.compacted,
            self.compaction_main,
            self.compaction_sub,
            self.compaction_finished,
            self.record_bytes,
            self.record_count,
        )

    @classmethod
    def decode(cls, row: bytes) -> State:
        """Raises `StorageError` when a later program wrote this store, or nobody did."""
        if len(row) != _STATE.size or not 1 <= row[0] <= FORMAT:
            raise StorageError(
                f"the store's state row has format {row[:1].hex()}, and this release reads up to format {FORMAT:02x}; "
                "use the release that wrote it"
            )
        return cls(*_STATE.unpack(row)[1:])

    def take_compaction(self, after: State) -> None:
        """What a compaction has changed is in the store."""
        self.compaction_main, self.compaction_sub = after.compaction_main, after.compaction_sub
        self.compaction_finished = after.compaction_finished
        self.record_bytes, self.record_count = after.record_bytes, after.record_count


_STATE: Final = struct.Struct(">BQQQqQQqQQ")
