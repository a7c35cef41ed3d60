"""The fast path for single-key reads returns the same response as `transaction_run`."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.kv import fast_path
from dualmode.member.state.kv.transaction import parse_transaction
from tests.member.state.harness import ApplierHarness


def get(key: bytes, **fields: Any) -> Any:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, **fields))


def encoded(*success: Any, **fields: Any) -> bytes:
    return bytes(pb.TxnRequest(success=success, **fields).SerializeToString())


OTHER_REQUESTS = [
    encoded(),
    encoded(get(b"")),
    encoded(get(b"a", range_end=b"b")),
    encoded(get(b"a", serializable=True)),
    encoded(get(b"a"), get(b"b", revision=3)),
    encoded(get(b"a"), pb.RequestOp()),
    encoded(get(b"a"), pb.RequestOp(request_put=pb.PutRequest(key=b"b"))),
    encoded(get(b"a"), pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))),
    encoded(get(b"a"), failure=[get(b"b")]),
    encoded(get(b"a"), compare=[pb.Compare(key=b"a")]),
    encoded(get(b"k" * 124)),
    encoded(get(b"a"), get(b"b"), get(b"c"), get(b"d")),
]


@pytest.mark.parametrize("message", OTHER_REQUESTS)
def test_the_fast_path_declines_all_but_short_lists_of_plain_single_key_reads(message: bytes) -> None:
    """Each message has no read, more than the maximum of 3, or anything but plain reads of short keys on success."""
    assert fast_path.parse_gets(message, 3) is None


@pytest.mark.slow
@given(st.lists(st.binary(min_size=1, max_size=123), min_size=1, max_size=5), st.data())
def test_corrupted_bytes_are_declined_or_parsed_as_by_protobuf(keys: list[bytes], data: st.DataObject) -> None:
    """With a changed byte or a truncated end, a message is never misread as a valid or different request."""
    message = bytearray(encoded(*map(get, keys)))
    assert fast_path.parse_gets(bytes(message), 5) == keys
    place = data.draw(st.integers(0, len(message) - 1))
    if data.draw(st.booleans()):
        message[place] = data.draw(st.integers(0, 255))
    else:
        del message[place:]
    found = fast_path.parse_gets(bytes(message), 5)
    if found is not None:
        assert encoded(*map(get, found)) == bytes(message)
        assert pb.TxnRequest.FromString(bytes(message)) == pb.TxnRequest(success=map(get, found))


def test_the_response_matches_the_general_path(harness: ApplierHarness) -> None:
    """`gets_response` is the shortcut for a Txn of single-key reads.

    It must produce the same bytes as `read_only_txn`.
    """
    for key, size in ((b"a", 1), (b"b", 5000), (b"c", 0), (b"a", 130)):
        harness.apply(requests.PUT, pb.PutRequest(key=key, value=b"v" * size), pb.PutResponse)
    keys = [b"b", b"missing", b"a", b"a", b"c", b"missing"]
    store, headers = harness.store, harness.state.headers
    for _ in range(2):  # first from the store, then from the cache
        response = fast_path.gets_response(store.get_all(keys), store.revision, headers.field(store.revision))
        assert response == harness.applier.read_only_txn(parse_transaction(pb.TxnRequest(success=map(get, keys))))
    read = pb.TxnResponse.FromString(response).responses
    assert [len(one.response_range.kvs) for one in read] == [1, 0, 1, 1, 1, 0]
