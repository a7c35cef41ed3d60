"""Hypothesis strategies for transactions, and helpers that build and compare them."""

from typing import Any

from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.member.state.kv.fast_path import SimpleRange
from dualmode.member.state.kv.transaction import (
    DELETE_RANGE,
    NOTHING,
    PUT,
    RANGE,
    TXN,
    Transaction,
)


def _as_message(request: Any) -> Any:
    """Convert the stand-in for a RangeRequest, which must have every field of that message."""
    if not isinstance(request, SimpleRange):
        return request
    return pb.RangeRequest(**{name: getattr(request, name) for name in pb.RangeRequest.DESCRIPTOR.fields_by_name})


def to_request(transaction: Transaction) -> Any:
    """Convert a parsed transaction back to a TxnRequest."""

    def branch(operations: Any) -> Any:
        return [
            pb.RequestOp()
            if operation.kind == NOTHING
            else pb.RequestOp(request_txn=to_request(operation.request))
            if operation.kind == TXN
            else pb.RequestOp(
                **{
                    {PUT: "request_put", RANGE: "request_range", DELETE_RANGE: "request_delete_range"}[
                        operation.kind
                    ]: _as_message(operation.request)
                }
            )
            for operation in operations
        ]

    compares = [
        pb.Compare(
            key=condition.key,
            range_end=condition.range_end,
            target=condition.target,
            result=condition.result,
            value=b"v",
        )
        for condition in transaction.compares
    ]
    return pb.TxnRequest(compare=compares, success=branch(transaction.success), failure=branch(transaction.failure))


KEYS = st.one_of(st.sampled_from([b"a", b"b", b"c", b"long" * 40]), st.binary(max_size=3))
VALUES = st.one_of(st.just(b""), st.binary(max_size=4), st.sampled_from([b"v" * 127, b"v" * 128, b"v" * 20_000]))
NUMBERS = st.one_of(st.sampled_from([0, 1, 127, 128, 2**40, 2**63 - 1, -1]), st.integers(-(2**63), 2**63 - 1))
OPERAND_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")


def compare(key: bytes, target: int, result: int, field: int, number: int, value: bytes, range_end: bytes) -> Any:
    operand = (
        {}
        if field == len(OPERAND_FIELDS)
        else {OPERAND_FIELDS[field]: value if OPERAND_FIELDS[field] == "value" else number}
    )
    return pb.Compare(key=key, target=target, result=result, range_end=range_end, **operand)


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
OTHER_OPERATIONS = st.sampled_from(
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
    st.one_of(st.lists(PLAIN_PUTS, max_size=5), st.lists(st.one_of(PLAIN_PUTS, OTHER_OPERATIONS), max_size=3)),
    st.lists(st.one_of(PLAIN_PUTS, OTHER_OPERATIONS), max_size=3),
)


def fields_of(transaction: Transaction) -> Any:
    """Return all fields of a transaction, for comparison."""
    compares = [
        (condition.key, condition.range_end, condition.result, condition.target, condition.wanted)
        for condition in transaction.compares
    ]
    return compares, transaction.is_too_long, to_request(transaction)
