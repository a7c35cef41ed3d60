"""Parsing of call metadata."""

import pytest

from dualmode import errors
from dualmode.errors import Code
from dualmode.rpc.metadata import CallMetadata, metadata_of
from tests.rpc.fake_link import grpc_head


def test_empty_metadata_has_defaults() -> None:
    metadata = CallMetadata(())
    assert not metadata.has_leader
    assert metadata.token is None
    assert metadata.client_api_version == "unknown"
    assert metadata.timeout_seconds is None
    assert not metadata.is_gateway
    assert metadata.encoding is None
    assert metadata.refusal is None


def test_all_known_fields_are_parsed() -> None:
    metadata = CallMetadata(
        (
            (b"hasleader", b"true"),
            (b"token", b"abc.1"),
            (b"client-api-version", b"3.6"),
            (b"grpc-timeout", b"500m"),
            (b"grpc-encoding", b"gzip"),
            (b"grpcgateway-accept", b"*/*"),
        )
    )
    assert metadata.has_leader
    assert metadata.token == "abc.1"
    assert metadata.client_api_version == "3.6"
    assert metadata.timeout_seconds == 0.5
    assert metadata.encoding == b"gzip"
    assert metadata.is_gateway


@pytest.mark.parametrize(
    ("fields", "token"),
    [
        (((b"authorization", b"t"),), "t"),
        (((b"authorization", b"Bearer t"),), "t"),
        (((b"authorization", b"bearer t"),), "bearer t"),
        (((b"authorization", b"u"), (b"token", b"t")), "t"),
        (((b"token", b"Bearer t"),), "t"),
    ],
)
def test_the_token_is_read_from_the_token_or_authorization_field(
    fields: tuple[tuple[bytes, bytes], ...], token: str
) -> None:
    assert CallMetadata(fields).token == token


def test_only_hasleader_true_requires_a_leader() -> None:
    assert not CallMetadata(((b"hasleader", b"1"),)).has_leader


def test_a_malformed_timeout_is_refused() -> None:
    refusal = CallMetadata(((b"grpc-timeout", b"soon"),)).refusal
    assert refusal is not None
    assert (refusal.code, refusal.message[:23]) == (Code.INTERNAL, "malformed grpc-timeout:")


def test_an_api_version_that_is_not_utf8_is_refused() -> None:
    assert CallMetadata(((b"client-api-version", b"\xff"),)).refusal == errors.INVALID_CLIENT_API_VERSION


def test_the_first_of_several_fields_with_one_name_is_used() -> None:
    assert CallMetadata(((b"a", b"1"), (b"a", b"2"))).get("a") == "1"


def test_parsed_metadata_is_cached_on_the_request_head() -> None:
    head = grpc_head(b"/a/b")
    assert metadata_of(head) is metadata_of(head)


def test_anything_but_post_is_refused() -> None:
    refusal = metadata_of(grpc_head(b"/a/b", method=b"GET")).refusal
    assert refusal is not None
    assert refusal.message == 'Received a HEADERS frame with :method "GET" which should be POST'
