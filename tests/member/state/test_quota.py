"""The estimated cost of requests, and when they exceed the storage quota."""

from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.member.state.quota import UNLIMITED, Quota, cost_bytes

PUT = pb.PutRequest(key=b"k" * 10, value=b"v" * 100)
PUT_COST = 256 + 110  # a fixed overhead, plus the key and the value


def op(**fields: Any) -> Any:
    return pb.RequestOp(**fields)


def txn(then: int = 0, otherwise: int = 0, *more: Any) -> Any:
    puts = [op(request_put=PUT)]
    return pb.TxnRequest(success=puts * then + list(more), failure=puts * otherwise)


COSTS = [
    (requests.PUT, PUT, PUT_COST),
    (requests.LEASE_GRANT, pb.LeaseGrantRequest(TTL=5), 64),
    (requests.TXN, txn(2, 1), 2 * PUT_COST),
    (requests.TXN, txn(1, 3), 3 * PUT_COST),
    (requests.TXN, txn(1, 0, op(request_txn=txn(1, 2))), 3 * PUT_COST),
    (requests.TXN, txn(0, 0, op(request_delete_range=pb.DeleteRangeRequest(key=b"a"))), 0),
    (requests.TXN, txn(0, 0, op(request_range=pb.RangeRequest(key=b"a"))), 0),
    (requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a"), 0),
    (requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1), 0),
    (requests.COMPACTION, pb.CompactionRequest(revision=1), 0),
]


@pytest.mark.parametrize(("kind", "request_", "cost"), COSTS)
def test_a_request_costs_its_data_plus_overhead_and_a_transaction_its_larger_branch(
    kind: int, request_: Any, cost: int
) -> None:
    """The cost is the estimated growth of the store. `txn(a, b)` has `a` puts on success and `b` puts on failure."""
    assert cost_bytes(parse_transaction(request_) if kind == requests.TXN else request_) == cost


@pytest.mark.parametrize(
    ("size_bytes", "has_capacity"), [(0, True), (1000 - PUT_COST - 1, True), (1000 - PUT_COST, False), (5000, False)]
)
def test_a_request_fits_only_if_the_store_size_plus_its_cost_stays_below_the_quota(
    size_bytes: int, has_capacity: bool
) -> None:
    assert Quota(1000).has_capacity(size_bytes, PUT) is has_capacity


def test_a_zero_cost_request_always_fits() -> None:
    """A deletion costs nothing, so it is admitted although the store's 5,000 bytes exceed the quota of 1,000."""
    assert Quota(1000).has_capacity(5000, pb.DeleteRangeRequest(key=b"a"))


def test_without_a_quota_everything_fits() -> None:
    assert UNLIMITED.has_capacity(1 << 60, PUT)
    assert not UNLIMITED.is_to_warn(1 << 60)


def test_a_warning_is_due_once_each_time_the_store_reaches_80_percent_of_the_quota() -> None:
    quota = Quota(1000)
    assert [quota.is_to_warn(size) for size in (799, 800, 950, 799, 801)] == [False, True, False, False, True]
