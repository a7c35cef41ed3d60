"""The wire format of grpc-status and grpc-message."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode import errors
from dualmode.errors import Code, RpcError
from dualmode.rpc.grpc.status import OK_TRAILERS, decode_message, encode_message, error_only, error_trailers


@pytest.mark.parametrize(
    ("text", "wire"),
    [
        ("etcdserver: key not found", b"etcdserver: key not found"),
        ("100%", b"100%25"),
        ("a\nb\x7f", b"a%0Ab%7F"),
        ("käse", b"k%C3%A4se"),
        ("bad \udcff byte", b"bad %FF byte"),
    ],
)
def test_messages_are_percent_encoded(text: str, wire: bytes) -> None:
    assert encode_message(text) == wire


@given(st.text(st.characters(exclude_categories=["Cs"])))
def test_a_message_round_trips(text: str) -> None:
    assert decode_message(encode_message(text)) == text


@pytest.mark.parametrize("wire", [b"%", b"%zz", b"a%4"])
def test_a_malformed_percent_encoding_is_kept_verbatim(wire: bytes) -> None:
    assert decode_message(wire).encode() == wire


def test_an_error_without_messages_is_a_trailers_only_response() -> None:
    fields = error_only(errors.EMPTY_KEY())
    assert fields.pairs == (
        (b":status", b"200"),
        (b"content-type", b"application/grpc"),
        (b"grpc-status", b"3"),
        (b"grpc-message", b"etcdserver: key is not provided"),
    )
    assert error_only(RpcError(Code.INVALID_ARGUMENT, errors.EMPTY_KEY.message)) is fields, (
        "equal errors share the encoded fields"
    )


def test_trailers_carry_the_status_and_message() -> None:
    assert error_trailers(None) is OK_TRAILERS
    assert error_trailers(RpcError(Code.UNKNOWN, "")).pairs == ((b"grpc-status", b"2"),)
    assert error_trailers(errors.NO_LEADER()).get(b"grpc-message") == b"etcdserver: no leader"
