"""The transaction fast path agrees with protobuf or declines the request."""

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.kv import checks
from dualmode.member.state import requests
from dualmode.member.state.kv import fast_path
from dualmode.member.state.kv.transaction import UNLIMITED, Transaction, parse_transaction
from tests.member.state.conftest import Bench
from tests.member.state.kv.test_transaction import put_together

KEYS = st.one_of(st.sampled_from([b"a", b"b", b"c", b"long" * 40]), st.binary(max_size=3))
VALUES = st.one_of(st.just(b""), st.binary(max_size=4), st.sampled_from([b"v" * 127, b"v" * 128, b"v" * 20_000]))
NUMBERS = st.one_of(st.sampled_from([0, 1, 127, 128, 2**40, 2**63 - 1, -1]), st.integers(-(2**63), 2**63 - 1))
UNION = ("version", "create_revision", "mod_revision", "value", "lease")


def compare(key: bytes, target: int, result: int, field: int, number: int, value: bytes, range_end: bytes) -> Any:
    wanted = {} if field == len(UNION) else {UNION[field]: value if UNION[field] == "value" else number}
    return pb.Compare(key=key, target=target, result=result, range_end=range_end, **wanted)


COMPARES = st.builds(
    compare,
    KEYS,
    st.integers(0, 6),
    st.sampled_from([0, 1, 2, 3, 4, 200]),
    st.integers(0, 5),
    NUMBERS,
    VALUES,
    st.sampled_from([b"", b"", b"z"]),
)
PLAIN_PUTS = st.builds(lambda key, value: pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)), KEYS, VALUES)
OTHERS = st.sampled_from(
    [
        pb.RequestOp(),
        pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"v", lease=7)),
        pb.RequestOp(request_put=pb.PutRequest(key=b"a", prev_kv=True)),
        pb.RequestOp(request_range=pb.RangeRequest(key=b"a")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b")),
        pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))] * 2)),
    ]
)
TRANSACTIONS = st.builds(
    lambda compare, success, failure: pb.TxnRequest(compare=compare, success=success, failure=failure),
    st.lists(COMPARES, max_size=3),
    st.one_of(st.lists(PLAIN_PUTS, max_size=5), st.lists(st.one_of(PLAIN_PUTS, OTHERS), max_size=3)),
    st.lists(st.one_of(PLAIN_PUTS, OTHERS), max_size=3),
)


def facts(transaction: Transaction) -> Any:
    """Return all fields of a transaction, for comparison."""
    compares = [(one.key, one.range_end, one.result, one.target, one.wanted) for one in transaction.compares]
    return compares, transaction.is_too_long, put_together(transaction)


@pytest.mark.slow
@given(TRANSACTIONS, st.sampled_from([2, 3, 128, UNLIMITED]))
def test_the_result_matches_protobuf(request_: Any, most: int) -> None:
    usual = fast_path.parse_txn(request_.SerializeToString(), most)
    if usual is not None:
        assert facts(usual) == facts(parse_transaction(request_, most))


@pytest.mark.slow
@given(TRANSACTIONS, st.data())
def test_corrupted_bytes_are_declined_or_parsed_as_by_protobuf(request_: Any, data: st.DataObject) -> None:
    """With a changed byte or a truncated end, a message is never misread as a valid or different request."""
    encoded = bytearray(request_.SerializeToString())
    if not encoded:
        return
    place = data.draw(st.integers(0, min(len(encoded) - 1, 60)))
    if data.draw(st.booleans()):
        encoded[place] = data.draw(st.integers(0, 255))
    else:
        del encoded[place:]
    usual = fast_path.parse_txn(bytes(encoded))
    if usual is not None:
        assert facts(usual) == facts(parse_transaction(pb.TxnRequest.FromString(bytes(encoded))))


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
    usual = fast_path.parse_txn(request_.SerializeToString(), 128)
    assert usual is not None
    assert facts(usual) == facts(parse_transaction(request_, 128))


def outcome(transaction: Transaction) -> RpcError | None:
    try:
        checks.check_txn(transaction)
    except RpcError as error:
        return error
    return None


@pytest.mark.slow
@given(TRANSACTIONS)
@example(pb.TxnRequest(success=[put(b"a"), put(b"a")], failure=[put(b"")]))
def test_both_paths_reject_the_same_requests(request_: Any) -> None:
    usual = fast_path.parse_txn(request_.SerializeToString(), 128)
    if usual is not None:
        assert outcome(usual) == outcome(parse_transaction(request_, 128))


def test_both_paths_have_the_same_effects(bench: Bench, other_bench: Bench) -> None:
    """The responses, the store and the watch events are compared."""
    keys = [b"%d" % number for number in range(5)]
    for step in range(40):
        names = [keys[(step * 7 + number) % 5] for number in range(step % 4 + 1)]
        wanted = pb.Compare(key=names[0], target=0, result=1, version=0 if step % 5 else 3)
        failure = [put(b"else"), pb.RequestOp(request_range=pb.RangeRequest(key=b"0"))]
        request = pb.TxnRequest(
            compare=[wanted] if step > 5 else [], success=[put(name, b"%d" % step) for name in names], failure=failure
        )
        usual = fast_path.parse_txn(request.SerializeToString())
        assert usual is not None
        found = []
        for one, transaction in ((bench, usual), (other_bench, parse_transaction(request))):
            one.index += 1
            one.store.begin_batch()
            if step % 9 == 8:  # a put without a lease detaches the key
                one.store.put(names[0], b"leased", 5)
            answer = one.applier.apply(requests.TXN, transaction)
            found.append((answer, repr(one.store.end_batch(one.index, 1)), one.store.state))
        assert found[0] == found[1]
    assert list(bench.store.backend.scan(b"", b"\xff")) == list(other_bench.store.backend.scan(b"", b"\xff"))


def test_a_field_with_the_wrong_wire_type_is_declined() -> None:
    put, get = "1207 1205 0a0161 1200", "1a05 0a03 0a0161"
    assert fast_path.parse_txn(bytes.fromhex(put + get)) is not None
    assert fast_path.parse_txn(bytes.fromhex(put + "1a07 0a05 0a0161 1000")) is None
