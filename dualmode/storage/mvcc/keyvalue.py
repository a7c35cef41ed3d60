"""Encoding and decoding of `mvccpb.KeyValue` without protobuf, for the hot path.

The store holds these bytes and responses are concatenated from them, so they must match protobuf's output exactly:
fields in number order, and zero values omitted.

    key = 1 (bytes), create_revision = 2, mod_revision = 3, version = 4 (int64), value = 5 (bytes), lease = 6 (int64)

Stored bytes were either written here or validated on import, so most functions trust the field order. `fields`
validates its input.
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

_KEY: Final = bytes((KEY_TAG,))
_CREATE_REVISION: Final = bytes((CREATE_REVISION_TAG,))
_MOD_REVISION: Final = bytes((MOD_REVISION_TAG,))
_VERSION: Final = bytes((VERSION_TAG,))
_VALUE: Final = bytes((VALUE_TAG,))
_LEASE: Final = bytes((LEASE_TAG,))
_VERSION_1: Final = _VERSION + b"\x01"


class KeyValueFields(NamedTuple):
    """The decoded fields of a KeyValue."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int


def encode(key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int) -> bytes:
    """Serialize a KeyValue."""
    parts: list[bytes] = []
    if key:
        parts += (_KEY, varint(len(key)), key)
    if create_revision:
        parts += (_CREATE_REVISION, varint(create_revision))
    if mod_revision:
        parts += (_MOD_REVISION, varint(mod_revision))
    if version:
        parts += (_VERSION, varint(version))
    if value:
        parts += (_VALUE, varint(len(value)), value)
    if lease:
        parts += (_LEASE, varint(lease))
    return b"".join(parts)


def encode_first(key: bytes, revision_varint: bytes, value: bytes, lease: int) -> bytes:
    """Serialize version 1 of a key that is created at this revision. `key` must not be empty."""
    parts = [_KEY, varint(len(key)), key, _CREATE_REVISION, revision_varint, _MOD_REVISION, revision_varint, _VERSION_1]
    return _joined(parts, value, lease)


def encode_next(previous: bytes, key: bytes, revision_varint: bytes, value: bytes, lease: int) -> tuple[bytes, int]:
    """Serialize the version that follows `previous`, and return it with the lease of `previous`.

    `previous` must have the same, non-empty key. Its key and create_revision are copied without decoding.
    """
    length = len(key)
    create_end = length + (3 if length < 128 else 2 + len(varint(length)))
    while previous[create_end] > 0x7F:
        create_end += 1
    create_end += 1  # now at the tag of mod_revision
    position = create_end + 1
    while previous[position] > 0x7F:
        position += 1
    position += 2  # now at the value of version
    version = previous[position]
    position += 1
    if version > 0x7F:
        version, position = read_varint(previous, position - 1)
    parts = [previous[:create_end], _MOD_REVISION, revision_varint, _VERSION, varint(version + 1)]
    return _joined(parts, value, lease), _lease_from(previous, position)


def _joined(parts: list[bytes], value: bytes, lease: int) -> bytes:
    """Complete a KeyValue from the parts before its value, copying the possibly large value only once."""
    if value:
        parts += (_VALUE, varint(len(value)), value)
    if lease:
        parts += (_LEASE, varint(lease))
    return b"".join(parts)


def _lease_from(kv: bytes, position: int) -> int:
    """Return the lease of `kv`, given the position after its version field."""
    size = len(kv)
    if position < size and kv[position] == VALUE_TAG:
        length, position = read_varint(kv, position + 1)
        position += length
    if position == size:
        return 0
    lease, _ = read_varint(kv, position + 1)
    return lease - (1 << 64) if lease >> 63 else lease


def encode_tombstone(key: bytes) -> bytes:
    """Serialize what etcd stores for a deletion: a KeyValue with only the key."""
    return _KEY + varint(len(key)) + key


def encode_tombstones(keys: list[bytes]) -> list[bytes]:
    """Return `encode_tombstone` of each key, with less work for each."""
    starts = {length: _KEY + varint(length) for length in set(map(len, keys))}
    return [starts[len(key)] + key for key in keys]


def encode_deleted(key: bytes, revision_varint: bytes) -> bytes:
    """Serialize what a watcher receives for a deletion: the key, with the deletion's revision as mod_revision."""
    return _KEY + varint(len(key)) + key + _MOD_REVISION + revision_varint


def mod_revision_field(revision_varint: bytes) -> bytes:
    """Return what `encode_deleted` adds to `encode_tombstone`."""
    return _MOD_REVISION + revision_varint


def key_of(kv: bytes) -> bytes:
    """Return the key of a serialized KeyValue, or b"" for the empty record that `--bump-revision` stores."""
    if not kv:
        return b""
    length = kv[1]
    if length < 0x80:
        return kv[2 : 2 + length]
    length, start = read_varint(kv, 1)
    return kv[start : start + length]


def without_value(kv: bytes) -> bytes:
    """Return the KeyValue with its value removed."""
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
    """Return the integer field with `wanted_tag` from a stored KeyValue, or 0 if it is omitted."""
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
        while kv[position] > 0x7F:  # skip the varint
            position += 1
        position += 1
    if position == size or kv[position] != wanted_tag:
        return 0
    number, _ = read_varint(kv, position + 1)
    return number - (1 << 64) if number >> 63 else number


def lease_of(kv: bytes) -> int:
    """Return the lease of a stored KeyValue, or 0 if it has none."""
    # The lease is the last field and has at most 11 bytes, so most records without one need no parsing.
    return number_of(kv, LEASE_TAG) if LEASE_TAG in kv[-11:] else 0


def value_of(kv: bytes) -> bytes:
    """Return the value of a stored put."""
    start, length = _value_span(kv)
    return kv[start : start + length]


def value_size_of(kv: bytes) -> int:
    """Return the length of a stored put's value."""
    return _value_span(kv)[1]


def _value_span(kv: bytes) -> tuple[int, int]:
    """Return the offset and length of a put's value. It relies on all three integers before the value being present."""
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
        return position, 0
    length, position = read_varint(kv, position + 1)
    return position, length


#: The three integers that follow the key in a put's record. The group captures mod_revision.
_NUMBERS: Final = re.compile(
    rb"\x10[\x80-\xff]{0,9}[\0-\x7f]\x18([\x80-\xff]{0,9}[\0-\x7f])\x20[\x80-\xff]{0,9}[\0-\x7f]"
)


def key_revision_and_lease(kv: bytes) -> tuple[bytes, bytes, int]:
    """Return a KeyValue's key, its mod_revision as a varint, and its lease. Raises `StorageError` as `fields` does.

    For a typical record without a lease this is five times as fast as `fields`; a restore calls it for every record.
    """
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
        pass  # truncated; `fields` raises the appropriate error
    found = fields(kv)
    return found.key, varint(found.mod_revision), found.lease


def fields(kv: bytes) -> KeyValueFields:
    """Decode a KeyValue. Raises `StorageError` if it is truncated or has unknown or misordered fields."""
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
    return KeyValueFields(
        key, numbers[CREATE_REVISION_TAG], numbers[MOD_REVISION_TAG], numbers[VERSION_TAG], value, numbers[LEASE_TAG]
    )
