"""Encoding and decoding of log entries, with the fast path compared against protobuf."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb
from dualmode.member.state import lenient_decoding, requests
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.kv.fast_path import SimplePut
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.storage.mvcc import keyvalue
from tests.member.state.harness import ApplierHarness
from tests.member.state.kv.transactions import TRANSACTIONS, fields_of

PUT = etcdserverpb.PutRequest(key=b"key", value=b"value", lease=7).SerializeToString()


@pytest.mark.slow
@given(
    key=st.binary(min_size=1, max_size=40),
    value=st.integers(0, 20_000),
    request_id=st.sampled_from([1, 127, 128, 2**35, 2**63, 2**64 - 1]),
)
def test_a_put_round_trips(key: bytes, value: int, request_id: int) -> None:
    request = etcdserverpb.PutRequest(key=key, value=b"v" * value, prev_kv=True)
    data = etcdserverpb.InternalRaftRequest(
        header=etcdserverpb.RequestHeader(ID=request_id), put=request
    ).SerializeToString()
    decoded = requests.decode(data)
    assert (requests.kind_of(decoded.request), decoded.request, decoded.request_id) == (
        requests.PUT,
        request,
        request_id,
    )
    assert requests.decode(requests.encode(requests.PUT, request.SerializeToString(), 77)).request == request


@pytest.mark.slow
@given(TRANSACTIONS, st.sampled_from([1, 2**63, 2**64 - 1]))
def test_a_txn_round_trips(request_: Any, request_id: int) -> None:
    decoded = requests.decode(requests.encode(requests.TXN, request_.SerializeToString(), request_id))
    assert (requests.kind_of(decoded.request), decoded.request_id) == (requests.TXN, request_id)
    assert fields_of(decoded.request) == fields_of(parse_transaction(request_))


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.sampled_from([0, 1, 2**14, 2**40, 2**63, 2**64 - 2**14]), st.integers(0, 2**14 - 1)), max_size=8
    ),
)
def test_request_ids_with_the_same_high_bytes_are_decoded_independently(parts: list[tuple[int, int]]) -> None:
    """The decoder caches the high bytes of the last request ID, which must not affect the next one."""
    for high, low in parts:
        request_id = high + low
        assert requests.decode(requests.encode(requests.PUT, PUT, request_id)).request_id == request_id
        longer = requests.encode(requests.PUT, PUT, 2**64 - 1)
        longer = longer[:-1] + bytes((longer[-1] | 0x7E,))  # set bits above the 64th, which are ignored
        assert requests.decode(longer).request_id == 2**64 - 1


def test_an_authenticated_put_keeps_its_caller() -> None:
    """The log entry's header carries the request ID (300), the user and the auth revision (5)."""
    decoded = requests.decode(requests.encode(requests.PUT, PUT, 300, Caller("root", 5)))
    assert (decoded.request_id, decoded.caller) == (300, Caller("root", 5))


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.integers(2**62, 2**62 + 2**15), st.sampled_from(["", "a", "b", "ü", "n" * 200]), st.integers(0, 2)
        ),
        max_size=12,
    )
)
def test_each_entry_decodes_to_its_own_caller_despite_the_header_cache(headers: list[tuple[int, str, int]]) -> None:
    """The decoder caches recent entry headers. Each tuple is a request ID, a user name and an auth revision."""
    for request_id, name, revision in headers:
        decoded = requests.decode(requests.encode(requests.PUT, PUT, request_id, Caller(name, revision)))
        assert (decoded.request_id, decoded.caller) == (request_id, Caller(name, revision))


def test_an_authenticated_put_is_decoded_by_the_fast_path() -> None:
    """The hand-written decoder returns a `SimplePut`, whereas the protobuf fallback returns a PutRequest."""
    message = etcdserverpb.PutRequest(key=b"key", value=b"value").SerializeToString()
    assert type(requests.decode(requests.encode(requests.PUT, message, 2**62, Caller("alice", 5))).request) is SimplePut


@pytest.mark.slow
@given(st.integers(0, 40), st.binary(max_size=3))
def test_malformed_entries_are_decoded_as_by_protobuf(length: int, tail: bytes) -> None:
    """A truncated entry with any suffix gives the same request or error, unless only etcd could decode it."""
    entry = requests.encode(requests.PUT, PUT, 300)
    data = entry[:length] + tail
    try:
        expected = etcdserverpb.InternalRaftRequest.FromString(data)
    except DecodeError:
        try:
            expected, _ = lenient_decoding.read(data)
        except DecodeError:
            with pytest.raises(DecodeError):
                requests.decode(data)
            return
    decoded = requests.decode(data)
    if isinstance(decoded.request, requests.PUT_TYPES):
        assert decoded.request == expected.put
    assert decoded.request_id == (expected.header.ID or expected.ID)


def test_a_logged_txn_with_duplicate_puts_is_applied_unchanged(harness: ApplierHarness) -> None:
    """No member proposes such a transaction, but every entry in the log must be applied."""
    puts = [
        etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=b"a", value=value)) for value in (b"1", b"2")
    ]
    message = etcdserverpb.TxnRequest(success=puts).SerializeToString()
    decoded = requests.decode(requests.encode(requests.TXN, message, 300))
    harness.store.begin_batch()
    assert isinstance(harness.applier.apply(decoded.request), bytes)
    [commit] = harness.store.end_batch(1, 1)
    assert [keyvalue.value_of(change.kv) for change in commit.changes] == [b"1", b"2"]
