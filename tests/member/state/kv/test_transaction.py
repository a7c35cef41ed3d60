"""Conversion of a TxnRequest keeps all its content and stops at the operation limit."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.member.state.kv.transaction import TXN, Transaction, parse_transaction
from tests.member.state.kv.transactions import to_request

KEYS = st.sampled_from([b"", b"a", b"b"])
OPERATIONS: Any = st.deferred(
    lambda: st.one_of(
        st.just(pb.RequestOp()),
        st.builds(lambda key: pb.RequestOp(request_range=pb.RangeRequest(key=key)), KEYS),
        st.builds(lambda key: pb.RequestOp(request_put=pb.PutRequest(key=key)), KEYS),
        st.builds(lambda key: pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)), KEYS),
        st.builds(lambda inner: pb.RequestOp(request_txn=inner), TRANSACTIONS),
    )
)
COMPARES = st.builds(
    lambda key, target, result: pb.Compare(key=key, target=target, result=result, value=b"v"),
    KEYS,
    st.integers(0, 6),
    st.integers(0, 5),
)
TRANSACTIONS: Any = st.builds(
    lambda compare, success, failure: pb.TxnRequest(compare=compare, success=success, failure=failure),
    st.lists(COMPARES, max_size=2),
    st.lists(OPERATIONS, max_size=2),
    st.lists(OPERATIONS, max_size=2),
)


@pytest.mark.slow
@given(TRANSACTIONS)
def test_parsing_preserves_all_fields(request_: Any) -> None:
    transaction = parse_transaction(request_)
    assert to_request(transaction) == request_
    for compare in transaction.compares:
        assert compare.wanted == (b"v" if compare.target == 3 else 0)  # 3 is Compare.VALUE


def count_operations(transaction: Transaction) -> int:
    return sum(
        1 + (count_operations(operation.request) if operation.kind == TXN else 0)
        for operation in transaction.success + transaction.failure
    )


def test_a_transaction_with_too_many_operations_is_marked_and_not_parsed() -> None:
    """The second argument of `parse_transaction` is --max-txn-ops."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    assert count_operations(parse_transaction(pb.TxnRequest(success=[put] * 3), 3)) == 3
    too_long = parse_transaction(pb.TxnRequest(success=[put] * 4), 3)
    assert too_long.is_too_long
    assert count_operations(too_long) == 0


@pytest.mark.parametrize(("nested_operations", "is_too_long"), [(1, False), (2, False), (3, True)])
def test_a_nested_transaction_gets_the_remaining_operation_budget(nested_operations: int, is_too_long: bool) -> None:
    """The limit is 3 operations and the outer transaction uses 1, which leaves 2 for the nested one."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    child = pb.RequestOp(request_txn=pb.TxnRequest(failure=[put] * nested_operations))
    transaction = parse_transaction(pb.TxnRequest(success=[child]), 3)
    assert not transaction.is_too_long
    assert transaction.success[0].request.is_too_long is is_too_long
