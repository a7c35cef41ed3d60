"""Decoding of request messages."""

from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.rpc.decode import decode


def test_a_valid_message_is_decoded() -> None:
    assert decode(pb.PutRequest, b"\x0a\x01a").key == b"a"


def test_a_malformed_message_is_refused() -> None:
    with pytest.raises(RpcError, match="error unmarshalling request") as caught:
        decode(pb.PutRequest, b"\xff")
    assert caught.value.code is Code.INTERNAL


@pytest.mark.parametrize(
    ("message_class", "data", "field"),
    [
        (pb.PutRequest, "0a0161 1a0178", "2 for field Lease"),
        (pb.RangeRequest, "0a0161 1000", "0 for field RangeEnd"),
        (pb.LeaseTimeToLiveRequest, "0a0161", "2 for field ID"),
        (pb.TxnRequest, "1207 1205 0a0161 1000", "0 for field Value"),
        (pb.TxnRequest, "1207 1205 0a0161 1000" * 3000, "0 for field Value"),
        (pb.TxnRequest, "0801", "0 for field Compare"),
    ],
)
def test_a_field_with_the_wrong_wire_type_is_refused(message_class: Any, data: str, field: str) -> None:
    with pytest.raises(RpcError) as caught:
        decode(message_class, bytes.fromhex(data))
    assert caught.value.code is Code.INTERNAL
    assert caught.value.message == f"grpc: error unmarshalling request: proto: wrong wireType = {field}"


@pytest.mark.parametrize("data", ["0a0161 1200", "0a0161 9a0600", "0a0162 0a0161", "0a0161 a3060801a406"])
def test_messages_from_other_serialisers_and_later_releases_are_accepted(data: str) -> None:
    """The cases are an explicit empty value, an unknown field, a repeated key, and an unknown group."""
    assert decode(pb.PutRequest, bytes.fromhex(data)).key == b"a"
    inner = bytes.fromhex(data)
    operation = b"\x12" + bytes((len(inner),)) + inner
    txn = decode(pb.TxnRequest, b"\x12" + bytes((len(operation),)) + operation)
    assert txn.success[0].request_put.key == b"a"


@pytest.mark.parametrize("unknown_field", [b"", b"\x98\x06\x00"])
def test_the_lists_of_a_long_transaction_are_counted_at_all_depths(unknown_field: bytes) -> None:
    inner = pb.TxnRequest(compare=[{"key": bytes(9000)}], success=[{}], failure=[{"request_txn": {"success": [{}]}}])
    data = pb.TxnRequest(success=[{"request_txn": inner}], failure=[{"request_txn": inner}]).SerializeToString()
    assert decode(pb.TxnRequest, data + unknown_field, 10).success
    with pytest.raises(RpcError, match="too many operations"):
        decode(pb.TxnRequest, data + unknown_field, 9)
