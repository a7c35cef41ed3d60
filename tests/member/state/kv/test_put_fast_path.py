"""The Put fast path agrees with protobuf or declines the request."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.member.state.kv import fast_path

FIELDS = ("key", "value", "lease", "prev_kv", "ignore_value", "ignore_lease")
KEYS = st.one_of(st.binary(max_size=3), st.sampled_from([b"k" * 127, b"k" * 128, b"k" * 300]))
VALUES = st.one_of(st.binary(max_size=3), st.sampled_from([b"v" * 127, b"v" * 128, b"v" * 20_000]))


def fields_of(request: Any) -> list[Any]:
    return [getattr(request, name) for name in FIELDS]


@pytest.mark.slow
@given(KEYS, VALUES)
def test_a_put_of_key_and_value_is_parsed(key: bytes, value: bytes) -> None:
    """The hand-written parser returns None (protobuf then takes over) only if the key or the value is empty."""
    request = pb.PutRequest(key=key, value=value)
    parsed = fast_path.parse_put(request.SerializeToString())
    assert (parsed is None) == (not key or not value)
    assert parsed is None or fields_of(parsed) == fields_of(request)


@pytest.mark.parametrize("fields", [{"lease": 7}, {"prev_kv": True}, {"ignore_value": True}, {"ignore_lease": True}])
def test_a_put_with_more_than_key_and_value_is_left_to_protobuf(fields: dict[str, Any]) -> None:
    assert fast_path.parse_put(pb.PutRequest(key=b"a", value=b"b", **fields).SerializeToString()) is None


@given(st.binary(max_size=12))
@example(b"\x0a\x01a\x12\x01b\x0a\x01c")  # the key appears twice, and the last one wins
@example(b"\x0a\x81\x00a\x12\x01b")  # a length that no serialiser writes
@example(b"\x0a\x01a\x12" + b"\xff" * 11)
def test_accepted_bytes_are_parsed_as_by_protobuf(data: bytes) -> None:
    parsed = fast_path.parse_put(data)
    if parsed is not None:
        assert fields_of(parsed) == fields_of(pb.PutRequest.FromString(data))


def test_a_truncated_put_is_left_to_protobuf() -> None:
    message = pb.PutRequest(key=b"key", value=b"value").SerializeToString()
    for end in range(len(message)):
        if fast_path.parse_put(message[:end]) is not None:
            pytest.fail(f"the first {end} bytes were accepted")
    with pytest.raises(DecodeError):
        pb.PutRequest.FromString(message[:-1])
