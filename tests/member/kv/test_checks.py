"""Tables of invalid KV requests and the errors that etcd returns for them."""

from pathlib import Path
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.kv import checks
from dualmode.member.state.kv.transaction import parse_transaction
from tests.member.harness import running_member
from tests.member.kv.operations import delete, get, nested, put
from tests.rpc.calling import call_unary


@pytest.mark.parametrize(
    ("request_fields", "error"),
    [
        ({"key": b""}, errors.EMPTY_KEY),
        ({"key": b"k", "sort_order": 3}, errors.INVALID_SORT_OPTION),
        ({"key": b"k", "sort_target": 5}, errors.INVALID_SORT_OPTION),
    ],
)
def test_invalid_ranges_are_rejected(request_fields: dict[str, Any], error: errors.RpcError) -> None:
    with pytest.raises(errors.RpcError) as caught:
        checks.check_range(pb.RangeRequest(**request_fields))
    assert caught.value == error


@pytest.mark.parametrize(
    ("request_fields", "error"),
    [
        ({"key": b""}, errors.EMPTY_KEY),
        ({"key": b"k", "value": b"v", "ignore_value": True}, errors.VALUE_PROVIDED),
        ({"key": b"k", "lease": 1, "ignore_lease": True}, errors.LEASE_PROVIDED),
    ],
)
def test_invalid_puts_are_rejected(request_fields: dict[str, Any], error: errors.RpcError) -> None:
    with pytest.raises(errors.RpcError) as caught:
        checks.check_put(pb.PutRequest(**request_fields))
    assert caught.value == error


def test_an_empty_key_cannot_be_deleted() -> None:
    with pytest.raises(errors.RpcError) as caught:
        checks.check_delete_range(pb.DeleteRangeRequest())
    assert caught.value == errors.EMPTY_KEY


BAD_BRANCHES = [
    ([pb.RequestOp()], errors.KEY_NOT_FOUND),
    ([get(b"")], errors.EMPTY_KEY),
    ([put(b"")], errors.EMPTY_KEY),
    ([delete(b"")], errors.EMPTY_KEY),
    ([put(), put()], errors.DUPLICATE_KEY),
    ([put(), delete(b"k")], errors.DUPLICATE_KEY),
    ([delete(b"k"), put()], errors.DUPLICATE_KEY),
    ([delete(b"a", b"z"), put()], errors.DUPLICATE_KEY),
    ([put(), nested([put()])], errors.DUPLICATE_KEY),
    ([put(), nested([], [put()])], errors.DUPLICATE_KEY),
    ([nested([delete(b"k")]), put()], errors.DUPLICATE_KEY),
    ([nested([put()]), nested([put()])], errors.DUPLICATE_KEY),
    ([nested([delete(b"k")]), nested([put()])], errors.DUPLICATE_KEY),
    ([put() for _ in range(3)], errors.TOO_MANY_OPERATIONS),
    ([nested([nested([put()])])], errors.TOO_MANY_OPERATIONS),
]


@pytest.mark.parametrize("branch", ["success", "failure"])
@pytest.mark.parametrize(("operations", "error"), BAD_BRANCHES)
def test_invalid_transactions_are_rejected(branch: str, operations: list[Any], error: errors.RpcError) -> None:
    """A branch may not contain an invalid operation, put a key that it also puts or deletes elsewhere, or be too long.

    `put()` writes the key "k", and `limit` is --max-txn-ops, which nested transactions share.
    """
    limit = 2 if error == errors.TOO_MANY_OPERATIONS else 128
    with pytest.raises(errors.RpcError) as caught:
        checks.check_txn(parse_transaction(pb.TxnRequest(**{branch: operations}), limit))
    assert caught.value == error


@pytest.mark.parametrize(
    "operations",
    [
        [],
        [put(b"a"), put(b"b")],
        [delete(b"a", b"z"), delete(b"b", b"c")],
        [delete(b"a", b"k"), put(b"k")],
        [nested([put()], [put()])],
        [nested([put()]), nested([delete(b"k")])],
        [put(), delete(b"a", b"\0")],
        [nested([nested([put()])])],
        [put(ignore_value=True), delete(b"a", b"\0")],
        [delete(b"l", b"\0"), put(ignore_value=True)],
        [nested([delete(b"a", b"\0")], [put(ignore_value=True)])],
    ],
)
def test_valid_transactions_are_accepted(operations: list[Any]) -> None:
    """As in etcd, a put conflicts with no open-ended deletion, later nested deletion, or put in the opposite branch.

    `put()` writes the key "k", and `nested` takes a success and a failure branch.
    """
    checks.check_txn(parse_transaction(pb.TxnRequest(success=operations), 3))  # 3 is --max-txn-ops


def test_a_compare_needs_a_key() -> None:
    with pytest.raises(errors.RpcError) as caught:
        checks.check_txn(parse_transaction(pb.TxnRequest(compare=[pb.Compare()]), 128))
    assert caught.value == errors.EMPTY_KEY


@pytest.mark.parametrize(
    ("operations", "read_only", "serializable"),
    [
        ([], True, True),
        ([get()], True, False),
        ([get(serializable=True)], True, True),
        ([get(serializable=True), get()], True, False),
        ([nested([get(serializable=True)])], True, False),
        ([put()], False, False),
        ([nested([], [delete(b"k")])], False, False),
    ],
)
def test_transactions_are_classified_as_read_only_and_serializable(
    operations: list[Any], read_only: bool, serializable: bool
) -> None:
    """Read-only means no write at any depth. Serializable means only serializable ranges, none of them nested."""
    transaction = parse_transaction(pb.TxnRequest(failure=operations))
    assert checks.is_read_only(transaction) is read_only
    assert checks.is_serializable(transaction) is serializable


@pytest.mark.slow
async def test_nested_transactions_cannot_multiply_operations_without_limit(tmp_path: Path) -> None:
    """Each level nests the previous one in both branches, so 13 levels hold about 16,000 operations."""
    request = pb.TxnRequest()
    for _ in range(13):
        request = pb.TxnRequest(success=[{"request_txn": request}], failure=[{"request_txn": request}])
    async with running_member(tmp_path) as member:
        with pytest.raises(errors.RpcError) as caught:
            await call_unary(member.services.kv.txn, request.SerializeToString())
        assert caught.value == errors.TOO_MANY_OPERATIONS
