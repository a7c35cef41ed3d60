"""The KeyValue codec against protobuf's."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import mvccpb
from dualmode.errors import StorageError
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue

REVISIONS = st.one_of(st.integers(1, 200), st.integers(1, (1 << 63) - 1))
INT64 = st.one_of(st.integers(-3, 300), st.integers(-(1 << 63), (1 << 63) - 1))
KEYS = st.one_of(st.binary(min_size=1, max_size=5), st.binary(min_size=120, max_size=135), st.just(b"k" * 20_000))
VALUES = st.one_of(st.binary(max_size=5), st.binary(min_size=120, max_size=300))


def protobuf(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    record = mvccpb.KeyValue(
        key=key, create_revision=create, mod_revision=mod, version=version, value=value, lease=lease
    )
    return bytes(record.SerializeToString())


@pytest.mark.slow
@given(st.one_of(st.just(b""), KEYS), INT64, INT64, INT64, VALUES, INT64)
def test_encode_matches_protobuf_and_fields_decodes_it(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    encoded = keyvalue.encode(key, create, mod, version, value, lease)
    assert encoded == protobuf(key, create, mod, version, value, lease)
    assert keyvalue.fields(encoded) == (key, create, mod, version, value, lease)


def full_decode_or_error(record: bytes) -> object:
    try:
        found = keyvalue.fields(record)
    except StorageError as error:
        return str(error)
    return found.key, varint(found.mod_revision), found.lease


@pytest.mark.slow
@given(st.one_of(st.just(b""), KEYS), REVISIONS, REVISIONS, VALUES, INT64, st.integers(0, 400), st.binary(max_size=2))
def test_key_revision_and_lease_agrees_with_a_full_decode(
    key: bytes, create: int, mod: int, value: bytes, lease: int, length: int, tail: bytes
) -> None:
    """The two also agree on truncated records and on records with trailing bytes."""
    encoded = keyvalue.encode(key, create, mod, 1, value, lease)
    for record in (encoded, encoded[:length], encoded + tail, tail):
        try:
            found: object = keyvalue.key_revision_and_lease(record)
        except StorageError as error:
            found = str(error)
        assert found == full_decode_or_error(record)


@pytest.mark.slow
@given(KEYS, REVISIONS, VALUES, INT64)
def test_the_encoding_of_a_keys_first_version_matches_protobuf(
    key: bytes, revision: int, value: bytes, lease: int
) -> None:
    first = keyvalue.encode_first(key, varint(revision), value, lease)
    assert first == protobuf(key, revision, revision, 1, value, lease)


@pytest.mark.slow
@given(KEYS, REVISIONS, REVISIONS, st.integers(1, (1 << 63) - 2), VALUES, INT64, REVISIONS, VALUES, INT64)
def test_a_next_version_keeps_the_create_revision_and_returns_the_old_lease(
    key: bytes,
    create: int,
    mod: int,
    version: int,
    old_value: bytes,
    old_lease: int,
    revision: int,
    value: bytes,
    lease: int,
) -> None:
    previous = protobuf(key, create, mod, version, old_value, old_lease)
    following, lease_before = keyvalue.encode_next(previous, key, varint(revision), value, lease)
    assert following == protobuf(key, create, revision, version + 1, value, lease)
    assert lease_before == old_lease


@pytest.mark.slow
@given(KEYS, REVISIONS, REVISIONS, REVISIONS, VALUES, INT64)
def test_single_fields_are_read_without_the_rest(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    encoded = protobuf(key, create, mod, version, value, lease)
    assert keyvalue.key_of(encoded) == key
    assert keyvalue.lease_of(encoded) == lease
    assert keyvalue.number_of(encoded, keyvalue.MOD_REVISION_TAG) == mod
    assert keyvalue.number_of(encoded, keyvalue.CREATE_REVISION_TAG) == create
    assert keyvalue.number_of(encoded, keyvalue.VERSION_TAG) == version
    assert keyvalue.value_of(encoded) == value


@pytest.mark.slow
@given(KEYS, REVISIONS)
def test_stored_and_published_deletions_match_protobuf(key: bytes, revision: int) -> None:
    """A stored tombstone has only the key, and a DELETE event's KeyValue also has the mod revision."""
    stored = keyvalue.encode_tombstone(key)
    assert stored == protobuf(key, 0, 0, 0, b"", 0)
    assert keyvalue.number_of(stored, keyvalue.MOD_REVISION_TAG) == 0
    assert keyvalue.encode_deleted(key, varint(revision)) == protobuf(key, 0, revision, 0, b"", 0)


@pytest.mark.slow
@given(KEYS, REVISIONS, VALUES, st.data())
def test_truncated_records_are_refused_or_end_at_a_field_boundary(
    key: bytes, revision: int, value: bytes, data: st.DataObject
) -> None:
    encoded = protobuf(key, revision, revision, 1, value, 7)
    length = data.draw(st.integers(0, len(encoded) - 1))
    try:
        read = keyvalue.fields(encoded[:length])
    except StorageError:
        return
    assert keyvalue.encode(*read) == encoded[:length]


@pytest.mark.parametrize(
    ("record", "message"),
    [
        (b"\x10\x01\x0a\x01k", "out of order"),
        (b"\x0a\x01k\x0a\x01k", "out of order"),
        (b"\x0a\x05k", "ends inside field 1"),
        (b"\x0a\x01k\x3a\x00", "unknown field"),
        (b"\x10\xff", "invalid number"),
        (b"\x10" + b"\xff" * 11, "invalid number"),
    ],
)
def test_a_malformed_key_value_is_refused(record: bytes, message: str) -> None:
    with pytest.raises(StorageError, match=message):
        keyvalue.fields(record)


@pytest.mark.slow
@given(KEYS, REVISIONS, REVISIONS, REVISIONS, VALUES, INT64)
def test_without_value_removes_only_the_value(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    kv = protobuf(key, create, mod, version, value, lease)
    assert keyvalue.without_value(kv) == protobuf(key, create, mod, version, b"", lease)
