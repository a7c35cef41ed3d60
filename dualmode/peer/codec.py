"""Conversion between the Raft core's classes and etcd's `raftpb` wire format.

Encoding matches etcd's: fields are in ascending order, numbers and the snapshot are present even when zero, and byte
strings only when non-empty. Decoding uses protobuf, and accepts the fields that later etcd releases omit.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.api import raftpb
from dualmode.errors import PeerError, UnknownMessageError
from dualmode.raft import (
    LOCAL_MESSAGES,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
)
from dualmode.runtime.varints import varint
from dualmode.storage.raft_entries import encode_entries

#: The maximum size of a message on a peer stream, as in etcd.
PEER_MESSAGE_BYTES: Final = 512 * 1024 * 1024

#: The size of the cache of encoded member IDs.
CACHED_MEMBER_IDS: Final = 256

_parse_message: Final = raftpb.Message.FromString
#: Enum members by wire value.
_ENTRY_TYPES: Final = {kind.value: kind for kind in EntryType}
_MESSAGE_TYPES: Final = {kind.value: kind for kind in MessageType}

# The tags of the fields. Each is the field's number times 8, plus 2 if a length follows, or 0 if a varint does.
# raftpb.Message
_TYPE: Final = b"\x08"
_TO: Final = b"\x10"
_FROM: Final = b"\x18"
_TERM: Final = b"\x20"
_LOG_TERM: Final = b"\x28"
_INDEX: Final = b"\x30"
_ENTRIES: Final = b"\x3a"
_COMMIT: Final = b"\x40"
_SNAPSHOT: Final = b"\x4a"
_REJECT: Final = b"\x50"
_REJECT_HINT: Final = b"\x58"
_CONTEXT: Final = b"\x62"
_VOTE: Final = b"\x68"
# raftpb.Snapshot
_DATA: Final = b"\x0a"
_METADATA: Final = b"\x12"
# raftpb.SnapshotMetadata
_CONF_STATE: Final = b"\x0a"
_SNAPSHOT_INDEX: Final = b"\x10"
_SNAPSHOT_TERM: Final = b"\x18"
# raftpb.ConfState
_VOTERS: Final = b"\x08"
_LEARNERS: Final = b"\x10"
_VOTERS_OUTGOING: Final = b"\x18"
_LEARNERS_NEXT: Final = b"\x20"
_AUTO_LEAVE: Final = b"\x28"

#: Formats for adjacent fields of a message. `%c` is a varint below 128, and `%b` an encoded one.
_HEAD_FORMAT: Final = _TYPE + b"%c" + _TO + b"%b" + _FROM + b"%b" + _TERM + b"%b" + _LOG_TERM + b"%b" + _INDEX + b"%b"
_REJECTION_FORMAT: Final = _REJECT + b"%c" + _REJECT_HINT + b"%b"
#: The field of a message without a snapshot: an empty configuration, index 0 and term 0.
_NO_SNAPSHOT: Final = _SNAPSHOT + b"\x0a\x12\x08\x0a\x02\x28\x00\x10\x00\x18\x00"


def _with_length(tag: bytes, data: bytes) -> bytes:
    return b"%b%b%b" % (tag, varint(len(data)), data)


@lru_cache(maxsize=CACHED_MEMBER_IDS)
def _member_varint(member_id: int) -> bytes:
    """Encode a member ID. The result is cached, because every message contains two of these long varints."""
    return varint(member_id)


def decode_entry(data: bytes) -> Entry:
    """Decode a `raftpb.Entry`. Raises `PeerError`."""
    try:
        return _entry(raftpb.Entry.FromString(data))
    except (DecodeError, KeyError) as error:
        raise PeerError(f"not a Raft entry: {error}") from None


def _entry(message: Any) -> Entry:
    return Entry(_ENTRY_TYPES[message.Type], message.Term, message.Index, message.Data)


def encode_message(message: Message) -> bytes:
    """Encode `message` as a `raftpb.Message`."""
    parts = [
        _HEAD_FORMAT
        % (
            message.type,
            _member_varint(message.to),
            _member_varint(message.sender),
            varint(message.term),
            varint(message.log_term),
            varint(message.index),
        )
    ]
    parts += [_with_length(_ENTRIES, encoded) for encoded in encode_entries(message.entries, keeps=False)]
    parts.append(_COMMIT + varint(message.commit))
    if message.snapshot is None:
        parts.append(_NO_SNAPSHOT)
    else:
        parts.append(_with_length(_SNAPSHOT, encode_snapshot(message.snapshot)))
    parts.append(_REJECTION_FORMAT % (message.reject, varint(message.reject_hint)))
    if message.context:
        parts.append(_with_length(_CONTEXT, message.context))
    if message.vote:
        parts.append(_VOTE + varint(message.vote))
    return b"".join(parts)


def decode_message(data: bytes) -> Message:
    """Decode a `raftpb.Message`. Raises `PeerError` for invalid data.

    Raises `UnknownMessageError` for an unknown or local message type, which a stream reader skips, as etcd does.
    """
    try:
        read = _parse_message(data)
        kind = _MESSAGE_TYPES.get(read.type)
        if kind is None:
            raise UnknownMessageError(f"unknown Raft message type {read.type}")
        if kind in LOCAL_MESSAGES:
            raise UnknownMessageError(f"{kind.printed} from another member")
        entries = [_entry(one) for one in read.entries[:]]  # Iterating the field itself ends in a slow exception.
    except (DecodeError, KeyError) as error:
        raise PeerError(f"not a Raft message: {error}") from None
    return Message(
        kind,
        to=read.to,
        sender=getattr(read, "from"),
        term=read.term,
        log_term=read.logTerm,
        index=read.index,
        entries=entries,
        commit=read.commit,
        snapshot=_snapshot(read.snapshot) if kind is MessageType.SNAPSHOT else None,
        reject=read.reject,
        reject_hint=read.rejectHint,
        context=read.context,
        vote=read.vote,
    )


def encode_snapshot(snapshot: Snapshot) -> bytes:
    """Encode `snapshot` as a `raftpb.Snapshot`."""
    metadata = snapshot.metadata
    described = _with_length(_CONF_STATE, encode_conf_state(metadata.conf_state))
    described += _SNAPSHOT_INDEX + varint(metadata.index) + _SNAPSHOT_TERM + varint(metadata.term)
    return (_with_length(_DATA, snapshot.data) if snapshot.data else b"") + _with_length(_METADATA, described)


def encode_conf_state(state: ConfState) -> bytes:
    """Encode `state` as a `raftpb.ConfState`, whose repeated fields are not packed."""
    lists = [
        (_VOTERS, state.voters),
        (_LEARNERS, state.learners),
        (_VOTERS_OUTGOING, state.voters_outgoing),
        (_LEARNERS_NEXT, state.learners_next),
    ]
    parts = [tag + varint(member) for tag, members in lists for member in members]
    return b"".join(parts) + _AUTO_LEAVE + (b"\x01" if state.auto_leave else b"\x00")


def _snapshot(read: Any) -> Snapshot:
    return Snapshot(
        read.data, SnapshotMetadata(conf_state_of(read.metadata.conf_state), read.metadata.index, read.metadata.term)
    )


def conf_state_of(read: Any) -> ConfState:
    """Convert a parsed `raftpb.ConfState`."""
    return ConfState(
        voters=tuple(read.voters),
        learners=tuple(read.learners),
        voters_outgoing=tuple(read.voters_outgoing),
        learners_next=tuple(read.learners_next),
        auto_leave=read.auto_leave,
    )
