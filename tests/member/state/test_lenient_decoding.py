"""Decoding of entries that etcd can write but Python's protobuf rejects."""

from __future__ import annotations

import pytest
from google.protobuf.message import DecodeError

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.member.state import names, requests
from dualmode.runtime.varints import varint
from tests.member.state.harness import ApplierHarness


def nested_txn(depth: int) -> bytes:
    """Return nested transactions, the innermost of which puts a key and reads it."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"deep"))
    data = pb.TxnRequest(success=[put, pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]).SerializeToString()
    for _ in range(depth - 1):
        operation = b"\x22" + varint(len(data)) + data
        data = b"\x12" + varint(len(operation)) + operation
    return data


@pytest.mark.parametrize("depth", [2, 49, 51, 128])
def test_a_deeply_nested_transaction_is_applied(harness: ApplierHarness, depth: int) -> None:
    """Python's protobuf rejects about 50 nested transactions, but etcd can write them to the log.

    77 is the request ID.
    """
    decoded = requests.decode(requests.encode(requests.TXN, nested_txn(depth), 77))
    assert (requests.kind_of(decoded.request), decoded.request_id) == (requests.TXN, 77)
    harness.store.begin_batch()
    response = harness.applier.apply(decoded.request)
    assert isinstance(response, bytes)
    assert b"deep" in response
    assert harness.store.get(b"a") is not None


LATIN1_NAME = "m\xfcller".encode("latin-1")


def test_non_utf8_names_are_preserved(harness: ApplierHarness) -> None:
    """The names are stored byte for byte and can be looked up again."""
    name = pb.AuthUserAddRequest(name="123456").SerializeToString().replace(b"123456", LATIN1_NAME)
    for kind, data in (
        (requests.AUTH_USER_ADD, name),
        (requests.AUTH_ROLE_ADD, name),
        (requests.AUTH_USER_GRANT_ROLE, name + b"\x12\x06" + LATIN1_NAME),
    ):
        decoded = requests.decode(requests.encode(kind, data, 77))
        assert names.serialised(decoded.request) == data
        harness.apply(kind, decoded.request, pb.AuthUserAddResponse)
    accounts = harness.state.accounts
    ((row, stored),) = harness.store.bucket_rows(b"authUsers")
    assert (row, stored.count(LATIN1_NAME)) == (LATIN1_NAME, 2)
    (user,) = accounts.users()
    assert accounts.user(user.name.decode()) == user
    assert accounts.role(user.roles[0]).name == user.name == "m\U0010fffcller".encode()
    harness.apply(requests.AUTH_ROLE_DELETE, pb.AuthRoleDeleteRequest(role=user.roles[0]), pb.AuthRoleDeleteResponse)
    assert (accounts.roles(), list(accounts.users()[0].roles)) == ([], [])


def test_a_caller_may_have_a_non_utf8_name() -> None:
    """The entry's header has request ID 7, auth revision 3 and the user name 0xFC, which is not valid UTF-8.

    That byte is decoded to the private-use character U+10FFFC, and encoded back to itself.
    """
    put, header = pb.PutRequest(key=b"a", value=b"1").SerializeToString(), b"\x08\x07\x12\x01\xfc\x18\x03"
    data = b"\x22" + varint(len(put)) + put + b"\xa2\x06" + varint(len(header)) + header
    decoded = requests.decode(data)
    assert (requests.kind_of(decoded.request), decoded.request.value, decoded.request_id) == (requests.PUT, b"1", 7)
    assert (decoded.caller.username, decoded.caller.auth_revision) == ("\U0010fffc", 3)
    assert requests.decode(requests.encode(requests.PUT, put, 7, decoded.caller)) == decoded
    assert b"\x12\x01\xfc" in requests.encode(requests.PUT, put, 7, decoded.caller)


@pytest.mark.parametrize("name", ["", "anna", "m\xfcller", "\U0001f600", "\U0010ff7f"])
def test_utf8_names_are_encoded_as_by_protobuf(name: str) -> None:
    """`names` escapes bytes that are not UTF-8 in user and role names.

    Its conversions must leave valid names unchanged.
    """
    assert names.encode(name) == name.encode()
    user = authpb.User(name=name.encode(), password=b"p", roles=[name])
    assert (
        names.serialised(user) == user.SerializeToString() == names.readable(user.SerializeToString(), user.DESCRIPTOR)
    )


#: Unknown fields: a group with a mismatched end tag, which contains another group.
MALFORMED_FIELDS = bytes.fromhex("9301 7001 9b06 9c06 9c06")


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (requests.PUT, b"\x0a\x01a" + MALFORMED_FIELDS),
        (requests.DELETE_RANGE, b"\x0a\x01a" + MALFORMED_FIELDS),
        (requests.AUTH_USER_ADD, b"\x0a\x01a" + MALFORMED_FIELDS),
        (requests.TXN, nested_txn(1) + MALFORMED_FIELDS),
        (requests.TXN, nested_txn(60) + MALFORMED_FIELDS),
        (requests.TXN, b"\x0a\x0d\x1a\x01a" + MALFORMED_FIELDS + nested_txn(1)),
    ],
)
def test_malformed_unknown_fields_are_tolerated(kind: int, data: bytes) -> None:
    """etcd skips an unknown group with a mismatched end tag, which Python's protobuf rejects. 77 is the request ID."""
    decoded = requests.decode(requests.encode(kind, data, 77))
    assert (requests.kind_of(decoded.request), decoded.request_id) == (kind, 77)
    if kind == requests.TXN:
        assert decoded.request.success
    else:
        assert (decoded.request.name if kind == requests.AUTH_USER_ADD else decoded.request.key) in ("a", b"a")


@pytest.mark.parametrize("data", [b"\x32\x05\x0a", b"\x33\x00", b"\x32", b"\xff" * 12])
def test_an_invalid_entry_raises_a_decode_error(data: bytes) -> None:
    with pytest.raises(DecodeError):
        requests.decode(data)
