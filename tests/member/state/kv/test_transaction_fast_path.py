"""The transaction fast path agrees with protobuf or declines the request."""

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.kv import checks
from dualmode.member.state.kv import fast_path
from dualmode.member.state.kv.transaction import UNLIMITED, Transaction, parse_transaction
from tests.member.state.harness import ApplierHarness
from tests.member.state.kv.transactions import (
    TRANSACTIONS,
    fields_of,
)


@pytest.mark.slow
@given(TRANSACTIONS, st.sampled_from([2, 3, 128, UNLIMITED]))
def test_the_result_matches_protobuf(request_: Any, max_operations: int) -> None:
    """The hand-written parser either declines a request (None) or returns the same fields as the protobuf-based one."""
    parsed = fast_path.parse_txn(request_.SerializeToString(), max_operations)
    if parsed is not None:
        assert fields_of(parsed) == fields_of(parse_transaction(request_, max_operations))


@pytest.mark.slow
@given(TRANSACTIONS, st.data())
def test_corrupted_bytes_are_declined_or_parsed_as_by_protobuf(request_: Any, data: st.DataObject) -> None:
    """With a changed byte or a truncated end, a message is never misread as a valid or different request."""
    encoded = bytearray(request_.SerializeToString())
    if not encoded:
        return
    offset = data.draw(st.integers(0, min(len(encoded) - 1, 60)))
    if data.draw(st.booleans()):
        encoded[offset] = data.draw(st.integers(0, 255))
    else:
        del encoded[offset:]
    parsed = fast_path.parse_txn(bytes(encoded))
    if parsed is not None:
        assert fields_of(parsed) == fields_of(parse_transaction(pb.TxnRequest.FromString(bytes(encoded))))


def put(key: bytes, value: bytes = b"v" * 256) -> Any:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


@pytest.mark.parametrize(
    "request_",
    [
        pb.TxnRequest(compare=[pb.Compare(key=b"a", target=3, value=b"v")], success=[put(b"a")]),
        pb.TxnRequest(compare=[pb.Compare(key=b"a", target=2, mod_revision=300)], success=[put(b"a" * 200)]),
        pb.TxnRequest(
            compare=[pb.Compare(key=b"a", target=1, create_revision=0)],
            success=[put(b"a")],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))],
        ),
        pb.TxnRequest(success=[put(b"%03d" % number, b"v" * (number // 50)) for number in range(128)]),
    ],
)
def test_common_transactions_take_the_fast_path(request_: Any) -> None:
    """The hand-written parser accepts compare-and-swap, create-if-absent and a batch of puts. 128 is --max-txn-ops."""
    parsed = fast_path.parse_txn(request_.SerializeToString(), 128)
    assert parsed is not None
    assert fields_of(parsed) == fields_of(parse_transaction(request_, 128))


def validation_error(transaction: Transaction) -> RpcError | None:
    try:
        checks.check_txn(transaction)
    except RpcError as error:
        return error
    return None


@pytest.mark.slow
@given(TRANSACTIONS)
@example(pb.TxnRequest(success=[put(b"a"), put(b"a")], failure=[put(b"")]))
def test_the_fast_path_and_protobuf_lead_to_the_same_validation_errors(request_: Any) -> None:
    parsed = fast_path.parse_txn(request_.SerializeToString(), 128)
    if parsed is not None:
        assert validation_error(parsed) == validation_error(parse_transaction(request_, 128))


def test_transactions_parsed_by_the_fast_path_and_by_protobuf_have_the_same_effects(
    harness: ApplierHarness, other_harness: ApplierHarness
) -> None:
    """The responses, the store and the watch events are compared."""
    keys = [b"%d" % number for number in range(5)]
    for step in range(40):
        names = [keys[(step * 7 + number) % 5] for number in range(step % 4 + 1)]
        condition = pb.Compare(key=names[0], target=0, result=1, version=0 if step % 5 else 3)
        failure = [put(b"else"), pb.RequestOp(request_range=pb.RangeRequest(key=b"0"))]
        request = pb.TxnRequest(
            compare=[condition] if step > 5 else [],
            success=[put(name, b"%d" % step) for name in names],
            failure=failure,
        )
        parsed = fast_path.parse_txn(request.SerializeToString())
        assert parsed is not None
        found = []
        for target, transaction in ((harness, parsed), (other_harness, parse_transaction(request))):
            target.index += 1
            target.store.begin_batch()
            if step % 9 == 8:  # a put without a lease detaches the key
                target.store.put(names[0], b"leased", 5)
            response = target.applier.apply(transaction)
            found.append((response, repr(target.store.end_batch(target.index, 1)), target.store.state))
        assert found[0] == found[1]
    assert list(harness.store.backend.scan(b"", b"\xff")) == list(other_harness.store.backend.scan(b"", b"\xff"))


def test_a_field_with_the_wrong_wire_type_is_declined() -> None:
    put, get = "1207 1205 0a0161 1200", "1a05 0a03 0a0161"  # a serialized success put and failure range of the key "a"
    assert fast_path.parse_txn(bytes.fromhex(put + get)) is not None
    assert fast_path.parse_txn(bytes.fromhex(put + "1a07 0a05 0a0161 1000")) is None  # range_end as a varint


@pytest.mark.parametrize("wrong", [None, *range(40)[::13]])
def test_many_comparisons_see_stored_cached_missing_and_just_written_keys(harness: ApplierHarness, wrong) -> None:
    """The keys are read together, in several steps. Only one comparison is `wrong`, if any."""
    store, keys = harness.store, [b"%02d" % number for number in range(40)]
    store.begin_batch()
    assert store.get_all(keys) == [None] * 40
    store.put_all([(key, b"v") for key in keys[:30]])
    store.end_batch(1, 1)
    store.begin_batch()
    assert store.get(keys[39]) is None
    store.put(keys[39], b"v")
    store.delete_range(keys[0])
    versions = [int(0 < number < 30 or number == 39) for number in range(40)]
    compares = [pb.Compare(key=key, version=versions[at] ^ (at == wrong)) for at, key in enumerate(keys)]
    request = pb.TxnRequest(compare=compares, success=[put(b"a")], failure=[{"request_range": {"key": keys[1]}}])
    response = pb.TxnResponse.FromString(harness.applier.apply(fast_path.parse_txn(request.SerializeToString())))
    store.end_batch(2, 1)
    assert response.succeeded == (wrong is None)
    assert [kv.key for kv in response.responses[0].response_range.kvs] == ([] if wrong is None else [keys[1]])
