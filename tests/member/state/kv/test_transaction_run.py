"""Transactions compare against the prior state and apply atomically at one revision."""

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import parse_transaction
from tests.member.state.harness import ApplierHarness
from tests.storage.mvcc.replay import replay

EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
VERSION, CREATE, MOD, VALUE, LEASE = range(5)


def put(key: bytes, value: bytes = b"", **fields: Any) -> Any:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, **fields))


def get(key: bytes, **fields: Any) -> Any:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, **fields))


def delete(key: bytes, **fields: Any) -> Any:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, **fields))


def nested(**fields: Any) -> Any:
    return pb.RequestOp(request_txn=pb.TxnRequest(**fields))


def apply_txn(harness: ApplierHarness, *then: Any, compare: Any = (), otherwise: Any = ()) -> Any:
    request = pb.TxnRequest(compare=compare, success=then, failure=otherwise)
    return harness.apply(requests.TXN, request, pb.TxnResponse)


@pytest.fixture
def harness_with_keys(harness: ApplierHarness) -> ApplierHarness:
    """a=1 at revisions 2 and 3 (version 2), b=2 at revision 4."""
    for key, value in ((b"a", b"0"), (b"a", b"1"), (b"b", b"2")):
        harness.apply(requests.PUT, pb.PutRequest(key=key, value=value), pb.PutResponse)
    return harness


COMPARES = [
    ({"key": b"a", "target": VERSION, "result": EQUAL, "version": 2}, True),
    ({"key": b"a", "target": VERSION, "result": GREATER, "version": 2}, False),
    ({"key": b"a", "target": CREATE, "result": EQUAL, "create_revision": 2}, True),
    ({"key": b"a", "target": MOD, "result": LESS, "mod_revision": 4}, True),
    ({"key": b"a", "target": VALUE, "result": EQUAL, "value": b"1"}, True),
    ({"key": b"a", "target": VALUE, "result": GREATER, "value": b"0"}, True),
    ({"key": b"a", "target": LEASE, "result": NOT_EQUAL, "lease": 0}, False),
    # A missing key has zero in every numeric field, but no value.
    ({"key": b"x", "target": VERSION, "result": EQUAL, "version": 0}, True),
    ({"key": b"x", "target": CREATE, "result": LESS, "create_revision": 1}, True),
    ({"key": b"x", "target": VALUE, "result": EQUAL, "value": b""}, False),
    ({"key": b"x", "target": VALUE, "result": NOT_EQUAL, "value": b"1"}, False),
    # An operand set for another target counts as zero.
    ({"key": b"a", "target": VERSION, "result": GREATER, "mod_revision": 9}, True),
    # A range holds if every key does; an empty one is compared as a missing key.
    ({"key": b"a", "range_end": b"c", "target": CREATE, "result": GREATER, "create_revision": 1}, True),
    ({"key": b"a", "range_end": b"c", "target": VERSION, "result": EQUAL, "version": 2}, False),
    ({"key": b"x", "range_end": b"z", "target": VERSION, "result": EQUAL, "version": 0}, True),
    ({"key": b"a", "range_end": b"\0", "target": MOD, "result": GREATER, "mod_revision": 2}, True),
]


@pytest.mark.parametrize(("compare", "holds"), COMPARES)
def test_a_compare_is_evaluated_against_the_stored_keys(
    harness_with_keys: ApplierHarness, compare: dict[str, Any], holds: bool
) -> None:
    """The store has a=1 (version 2, created at revision 2, modified at 3) and b=2 (created at 4)."""
    assert apply_txn(harness_with_keys, compare=[pb.Compare(**compare)]).succeeded is holds


def test_all_compares_must_hold(harness_with_keys: ApplierHarness) -> None:
    true_compare = pb.Compare(key=b"a", target=VERSION, result=EQUAL, version=2)
    false_compare = pb.Compare(key=b"b", target=VERSION, result=EQUAL, version=2)
    response = apply_txn(
        harness_with_keys, put(b"then"), compare=[true_compare, false_compare], otherwise=[put(b"else")]
    )
    assert not response.succeeded
    assert harness_with_keys.store.get(b"then") is None
    assert harness_with_keys.store.get(b"else") is not None


def test_writes_share_a_revision_and_reads_see_earlier_writes(harness_with_keys: ApplierHarness) -> None:
    """The store starts at revision 4 with the keys "a" and "b"."""
    response = apply_txn(
        harness_with_keys, get(b"c"), put(b"c", b"3"), get(b"c"), delete(b"a"), get(b"\0", range_end=b"\0")
    )
    assert response.header.revision == 5
    before, _, after, deleted, everything = response.responses
    assert before.response_range.count == 0
    assert before.response_range.header.revision == 4
    assert after.response_range.kvs[0].mod_revision == 5
    assert after.response_range.header.revision == 5
    assert deleted.response_delete_range.deleted == 1
    assert [kv.key for kv in everything.response_range.kvs] == [b"b", b"c"]
    assert harness_with_keys.store.revision == 5


def test_a_transaction_without_writes_keeps_the_revision(harness_with_keys: ApplierHarness) -> None:
    """The store is at revision 4 and has no key "x", so the deletion changes nothing."""
    assert apply_txn(harness_with_keys, get(b"a"), delete(b"x")).header.revision == 4


def test_nested_compares_see_the_state_before_the_transaction(harness_with_keys: ApplierHarness) -> None:
    is_new = pb.Compare(key=b"c", target=VERSION, result=EQUAL, version=0)
    inner = nested(compare=[is_new], success=[put(b"d", b"new")], failure=[put(b"d", b"old")])
    response = apply_txn(harness_with_keys, put(b"c"), inner)
    assert response.responses[1].response_txn.succeeded
    assert response.header.revision == 5
    assert harness_with_keys.store.select(b"d", b"", 0, 0)[0].endswith(b"new")


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        (put(b"z", lease=5), errors.LEASE_NOT_FOUND),
        (put(b"z", ignore_value=True), errors.KEY_NOT_FOUND),
        (get(b"z", revision=99), errors.FUTURE_REVISION),
        (nested(success=[put(b"z", lease=5)]), errors.LEASE_NOT_FOUND),
    ],
)
def test_a_failed_operation_aborts_the_whole_transaction(
    harness_with_keys: ApplierHarness, operation: Any, error: errors.RpcError
) -> None:
    """The store is at revision 4 and has no lease 5 and no key "z".

    The put before the failing operation has no effect.
    """
    assert apply_txn(harness_with_keys, put(b"c"), operation) == error
    assert harness_with_keys.store.get(b"c") is None
    assert harness_with_keys.store.revision == 4


@pytest.mark.parametrize(
    ("cluster_version", "expected"),
    [(None, errors.LEASE_NOT_FOUND), ("3.5.0", errors.LEASE_NOT_FOUND), ("3.6.0", errors.FUTURE_REVISION)],
)
def test_error_precedence_depends_on_the_etcd_version(
    harness_with_keys: ApplierHarness, cluster_version: str | None, expected: errors.RpcError
) -> None:
    """Up to etcd 3.5, a put's error wins regardless of its position. Later versions return the first error."""
    harness_with_keys.state.membership.cluster_version = cluster_version
    operations = [get(b"z", revision=99), nested(success=[put(b"z", lease=5)])]
    assert apply_txn(harness_with_keys, *operations) == expected
    assert apply_txn(harness_with_keys, *reversed(operations)) == errors.LEASE_NOT_FOUND


def test_ignore_value_after_a_delete_in_the_same_transaction_stores_an_empty_value(
    harness_with_keys: ApplierHarness,
) -> None:
    response = apply_txn(harness_with_keys, delete(b"a", range_end=b"\0"), put(b"b", ignore_value=True))
    assert response.responses[0].response_delete_range.deleted == 2
    assert apply_txn(harness_with_keys, get(b"b")).responses[0].response_range.kvs[0].value == b""


def test_a_read_only_transaction_bypasses_the_log(harness_with_keys: ApplierHarness) -> None:
    """`read_only_txn` runs without a log entry. The store is at revision 4 and has "a" but not "x"."""
    response = pb.TxnResponse.FromString(
        harness_with_keys.applier.read_only_txn(parse_transaction(pb.TxnRequest(success=[get(b"a"), get(b"x")])))
    )
    assert [received.response_range.count for received in response.responses] == [1, 0]
    assert response.header.revision == 4


def test_events_carry_the_record_from_before_the_transaction(harness_with_keys: ApplierHarness) -> None:
    """etcd reads the previous revision, because a transaction's intermediate values were never visible.

    The store starts with a=1 and b=2. Each tuple is (key, is a deletion, previous value).
    """
    harness_with_keys.store.begin_batch()
    request = pb.TxnRequest(success=[put(b"a", b"2"), delete(b"\0", range_end=b"\0"), put(b"b", b"3")])
    harness_with_keys.applier.apply(parse_transaction(request))
    [commit] = harness_with_keys.store.end_batch(99, 1)
    published = [(change.key, change.is_delete, change.previous and change.previous[-1:]) for change in commit.changes]
    assert published == [(b"a", False, b"1"), (b"a", True, b"1"), (b"b", True, b"2"), (b"b", False, None)]


def test_changes_read_from_history_equal_the_published_changes(harness_with_keys: ApplierHarness) -> None:
    """`end_batch` returns the changes sent to live watchers, and `changes` reads them back for lagging ones."""
    harness_with_keys.store.begin_batch()
    request = pb.TxnRequest(success=[put(b"a", b"2"), delete(b"\0", range_end=b"\0"), put(b"b", b"3")])
    harness_with_keys.applier.apply(parse_transaction(request))
    [published] = harness_with_keys.store.end_batch(99, 1)
    [read] = replay(harness_with_keys.store, published.revision, published.revision, b"\0", b"\0")
    assert [(change.key, change.kv, change.is_delete, change.previous) for change in read.changes] == [
        (change.key, change.kv, change.is_delete, change.previous) for change in published.changes
    ]
