"""Configuration changes and their encoding in log entries (etcd's `raftpb.ConfChange` and `ConfChangeV2`).

The two small messages are encoded by hand, so that the Raft core does not depend on protobuf. Like etcd's encoder, this
one writes scalar fields even when they are zero.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum

from dualmode.raft.errors import ChangeDecodeError
from dualmode.raft.types import Entry, EntryType
from dualmode.runtime.varints import read_varint, varint

#: The tags of a ConfChange, a ConfChangeV2 and a ConfChangeSingle.
_ID, _TYPE, _NODE_ID, _CONTEXT = b"\x08", b"\x10", b"\x18", 0x22
_V2_TRANSITION, _V2_CHANGES, _V2_CONTEXT = b"\x08", 0x12, 0x1A
_SINGLE_TYPE, _SINGLE_NODE_ID = b"\x08", b"\x10"


class ConfChangeType(IntEnum):
    """The values of `raftpb.ConfChangeType`."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


class ConfChangeTransition(IntEnum):
    """How a configuration change takes effect.

    AUTO applies a single change directly. A joint configuration is left either automatically by the leader (implicit)
    or by proposing an empty change (explicit).
    """

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


@dataclass(frozen=True, slots=True)
class ConfChangeSingle:
    type: ConfChangeType
    node_id: int


@dataclass(frozen=True, slots=True)
class ConfChangeV2:
    """Several changes that take effect together. An empty change with transition AUTO leaves a joint configuration."""

    changes: tuple[ConfChangeSingle, ...] = ()
    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    context: bytes = b""

    def as_v2(self) -> ConfChangeV2:
        return self

    def entry(self) -> Entry:
        """Return the log entry that proposes this change."""
        return Entry(EntryType.CONF_CHANGE_V2, data=self.encode())

    def encode(self) -> bytes:
        parts = [_V2_TRANSITION, varint(self.transition)]
        parts += [
            _field(_V2_CHANGES, _SINGLE_TYPE + varint(change.type) + _SINGLE_NODE_ID + varint(change.node_id))
            for change in self.changes
        ]
        if self.context:
            parts.append(_field(_V2_CONTEXT, self.context))
        return b"".join(parts)

    @staticmethod
    def decode(data: bytes) -> ConfChangeV2:
        """Decode a change; empty data is the empty change. Raises `ChangeDecodeError`."""
        transition, changes, context = 0, [], b""
        for number, value in _fields(data):
            if number == 1 and isinstance(value, int):
                transition = value
            elif number == 2 and isinstance(value, bytes):
                changes.append(_decode_single(value))
            elif number == 3 and isinstance(value, bytes):
                context = value
        try:
            return ConfChangeV2(tuple(changes), ConfChangeTransition(transition), context)
        except ValueError as error:
            raise ChangeDecodeError(f"configuration change: {error}") from None


@dataclass(frozen=True, slots=True)
class ConfChange:
    """The older format, which holds exactly one change. The proposer chooses `id` to recognise it."""

    type: ConfChangeType
    node_id: int
    context: bytes = b""
    id: int = 0

    def as_v2(self) -> ConfChangeV2:
        return ConfChangeV2((ConfChangeSingle(self.type, self.node_id),), context=self.context)

    def entry(self) -> Entry:
        """Return the log entry that proposes this change."""
        return Entry(EntryType.CONF_CHANGE, data=self.encode())

    def encode(self) -> bytes:
        head = _ID + varint(self.id) + _TYPE + varint(self.type) + _NODE_ID + varint(self.node_id)
        return head + _field(_CONTEXT, self.context) if self.context else head

    @staticmethod
    def decode(data: bytes) -> ConfChange:
        """Decode a change. Raises `ChangeDecodeError`."""
        numbers, context = {1: 0, 2: 0, 3: 0}, b""
        for number, value in _fields(data):
            if number in numbers and isinstance(value, int):
                numbers[number] = value
            elif number == 4 and isinstance(value, bytes):
                context = value
        return ConfChange(_change_type(numbers[2]), numbers[3], context, numbers[1])


AnyConfChange = ConfChange | ConfChangeV2


def decode_change(entry: Entry) -> AnyConfChange:
    """Decode the change in a configuration change entry of either format. Raises `ChangeDecodeError`."""
    if entry.type == EntryType.CONF_CHANGE:
        return ConfChange.decode(entry.data)
    return ConfChangeV2.decode(entry.data)


def _change_type(number: int) -> ConfChangeType:
    try:
        return ConfChangeType(number)
    except ValueError as error:
        raise ChangeDecodeError(f"configuration change: {error}") from None


def _decode_single(data: bytes) -> ConfChangeSingle:
    numbers = {1: 0, 2: 0}
    for number, value in _fields(data):
        if number in numbers and isinstance(value, int):
            numbers[number] = value
    return ConfChangeSingle(_change_type(numbers[1]), numbers[2])


def _field(tag: int, payload: bytes) -> bytes:
    return bytes((tag,)) + varint(len(payload)) + payload


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    try:
        return read_varint(data, position)
    except IndexError:
        raise ChangeDecodeError("configuration change: broken varint") from None


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and value of each protobuf field: an int for a varint, otherwise bytes."""
    position = 0
    while position < len(data):
        tag, position = _read_varint(data, position)
        wire = tag & 7
        if wire == 0:
            number, position = _read_varint(data, position)
            yield tag >> 3, number
            continue
        if wire == 2:
            size, position = _read_varint(data, position)
        elif wire in (1, 5):
            size = 8 if wire == 1 else 4
        else:
            raise ChangeDecodeError(f"configuration change: wire type {wire}")
        if size > len(data) - position:
            raise ChangeDecodeError("configuration change: truncated")
        yield tag >> 3, data[position : position + size]
        position += size
