"""Decides: the bytes of one `mvccpb.KeyValue`, written and read without protobuf: the hot path handles millions.

The store holds these bytes and every answer is put together from them, so they must be exactly what protobuf's
serialiser gives: fields in number order, fields with the zero value left out.

    key = 1 (bytes), create_revision = 2, mod_revision = 3, version = 4 (int64), value = 5 (bytes), lease = 6 (int64)

The bytes are our own or were checked on the way in, so reading trusts their order; `fields` still refuses what cannot
be a KeyValue, because a damaged row must not become an answer.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dualmode.errors import StorageError
from dualmode.runtime.varints import read_varint, varint

KEY_TAG: Final = 0x0A
CREATE_REVISION_TAG: Final = 0x10
MOD_REVISION_TAG: Final = 0x18
VERSION_TAG: Final = 0x20
VALUE_TAG: Final = 0x2A
LEASE_TAG: Final = 0x30


class Fields(NamedTuple):
    """A KeyValue taken apart."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int


def encode(key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int) -> bytes:
    """The serialised KeyValue of these fields."""
    parts: list[bytes] = []
    if key:
        parts += (b"\x0a", varint(len(key)), key)
    if create_revision:
        parts += (b"\x10", varint(create_revision))
    if mod_revision:
        parts += (b"\x18", varint(mod_revision))
    if version:
        parts += (b"\x20", varint(version))
    if value:
        parts += (b"\x2a", varint(len(value)), value)
    if lease:
        parts += (b"\x30", varint(lease))
    return b"".join(parts)


def encode_first(key: bytes, revision_varint: bytes, value: bytes, lease: int) -> bytes:
    """The KeyValue of a key that is created at this revision: version 1. `key` is not empty."""
    parts = [b"\x0a", varint(len(key)), key, b"\x10", revision_varint, b"\x18", revision_varint, b"\x20\x01"]
    return _joined(parts, value, lease)


def encode_next(previous: bytes, key: bytes, revision_varint: bytes, value: bytes, lease: int) -> tuple[bytes, int]:
    """(the KeyValue that follows `previous`, the lease of `previous`): same key and creation, version one up.

    `previous` is of the same key, which is not empty. Key and create_revision are taken over as bytes.
    """
    length = len(key)
    create_end = length + (3 if length < 128 else 2 + len(varint(length)))
    while previous[create_end] > 0x7F:
        create_end += 1
    create_end += 1  # behind create_revision: the next byte is the tag of mod_revision
    position = create_end + 1
    while previous[position] > 0x7F:
        position += 1
    position += 2  # behind mod_revision and the tag of version
    version = previous[position]
    position += 1
    if version > 0x7F:
        version, position = read_varint(previous, position - 1)
    parts = [previous[:create_end], b"\x18", revision_varint, b"\x20", varint(version + 1)]
    return _joined(parts, value, lease), _lease_from(previous, position)


def _joined(parts: list[bytes], value: bytes, lease: int) -> bytes:
    """A KeyValue from what stands in front of its value. The value, which may be long, is copied once."""
    if value:
        parts += (b"\x2a", varint(len(value)), value)
    if lease:
        parts += (b"\x30", varint(lease))
    return b"".join(parts)


def _lease_from(kv: bytes, position: int) -> int:
    """The lease of `kv`, in which value or lease begin at `position` (or nothing does)."""
    size = len(kv)
    if position < size and kv[position] == VALUE_TAG:
        length, position = read_varint(kv, position + 1)
        position += length
    if position == size:
        return 0
    lease, _ = read_varint(kv, position + 1)
    return lease - (1 << 64) if lease >> 63 else lease


def encode_tombstone(key: bytes) -> bytes:
    """What etcd stores for a deletion: a KeyValue with the key alone."""
    return b"\x0a" + varint(len(key)) + key


def encode_deleted(key: bytes, revision_varint: bytes) -> bytes:
    """What a watcher gets for a deletion: the key and, as mod_revision, when it went."""
    return b"\x0a" + varint(len(key)) + key + b"\x18" + revision_varint


def key_of(kv: bytes) -> bytes:
    """The key of a serialised KeyValue (which is its first field). One record has none: `--bump-revision` of a restore
    puts an empty one at the revision it leads to."""
    if not kv:
        return b""
    length = kv[1]
    if length < 0x80:
        return kv[2 : 2 + length]
    length, start = read_varint(kv, 1)
    return kv[start : start + length]


def without_value(kv: bytes) -> bytes:
    """The same record with an empty value, cut out of the bytes."""
    length, position = read_varint(kv, 1)
    position += length
    size = len(kv)
    while position < size and kv[position] < VALUE_TAG:
        position += 1
        while kv[position] > 0x7F:
            position += 1
        position += 1
    if position == size or kv[position] != VALUE_TAG:
        return kv
    length, start = read_varint(kv, position + 1)
    return kv[:position] + kv[start + length :]


def number_of(kv: bytes, wanted_tag: int) -> int:
    """One of the numbers of a KeyValue that the store wrote, by its tag; 0 when it is left out, as protobuf has it."""
    if not kv:
        return 0
    length, position = read_varint(kv, 1)
    position += length
    size = len(kv)
    while position < size and kv[position] < wanted_tag:
        if kv[position] == VALUE_TAG:
            length, position = read_varint(kv, position + 1)
            position += length
            continue
        position += 1
        while kv[position] > 0x7F:  # passed over, not read
            position += 1
        position += 1
    if position == size or kv[position] != wanted_tag:
        return 0
    number, _ = read_varint(kv, position + 1)
    return number - (1 << 64) if number >> 63 else number


def lease_of(kv: bytes) -> int:
    """The lease of a KeyValue that the store wrote, 0 when it has none."""
    return number_of(kv, LEASE_TAG)


def value_of(kv: bytes) -> bytes:
    """The value of a key that exists. Its record has all three numbers in front of the value: they are passed over."""
    length, position = kv[1], kv[1] + 3
    if length > 0x7F:
        length, position = read_varint(kv, 1)
        position += length + 1
    while kv[position] > 0x7F:
        position += 1
    position += 2
    while kv[position] > 0x7F:
        position += 1
    position += 2
    while kv[position] > 0x7F:
        position += 1
    position += 1
    if position == len(kv) or kv[position] != VALUE_TAG:
        return b""
    length, position = read_varint(kv, position + 1)
    return kv[position : position + length]


#: The numbers of a record that stand behind its key, as everybody writes them; the second is its revision.
_NUMBERS: Final = re.compile(
    rb"\x10[\x80-\xff]{0,9}[\0-\x7f]\x18([\x80-\xff]{0,9}[\0-\x7f])\x20[\x80-\xff]{0,9}[\0-\x7f]"
)


def key_revision_and_lease(kv: bytes) -> tuple[bytes, bytes, int]:
    """The same as in `fields`, the revision as a varint. Raises `StorageError` likewise, and takes a fifth of the time
    for a record of the usual form that hangs on no lease: a restore asks for millions."""
    try:
        end = 2 + kv[1]
        numbers = _NUMBERS.match(kv, end) if kv[0] == KEY_TAG and end < 0x82 else None
        if numbers is not None:
            position, size = numbers.end(), len(kv)
            if position < size and kv[position] == VALUE_TAG:
                length, position = read_varint(kv, position + 1)
                position += length
            if position == size:
                return kv[2:end], numbers[1], 0
    except IndexError:
        pass  # too short: `fields` knows what for
    found = fields(kv)
    return found.key, varint(found.mod_revision), found.lease


def fields(kv: bytes) -> Fields:
    """Takes a KeyValue apart. Raises `StorageError` on bytes that are none (order, unknown fields, cut short)."""
    key = value = b""
    numbers = {CREATE_REVISION_TAG: 0, MOD_REVISION_TAG: 0, VERSION_TAG: 0, LEASE_TAG: 0}
    position, last_tag, size = 0, 0, len(kv)
    try:
        while position < size:
            tag = kv[position]
            if tag <= last_tag:
                raise StorageError(f"a stored key-value has field {tag >> 3} out of order")
            last_tag = tag
            number, position = read_varint(kv, position + 1)
            if tag in numbers:
                numbers[tag] = number - (1 << 64) if number >> 63 else number
                continue
            end = position + number
            if end > size:
                raise StorageError(f"a stored key-value ends inside field {tag >> 3}")
            if tag == KEY_TAG:
                key = kv[position:end]
            elif tag == VALUE_TAG:
                value = kv[position:end]
            else:
                raise StorageError(f"a stored key-value has an unknown field (tag byte 0x{tag:02x})")
            position = end
    except IndexError:
        raise StorageError("a stored key-value has a truncated or invalid number") from None
    return Fields(
        key, numbers[CREATE_REVISION_TAG], numbers[MOD_REVISION_TAG], numbers[VERSION_TAG], value, numbers[LEASE_TAG]
    )
