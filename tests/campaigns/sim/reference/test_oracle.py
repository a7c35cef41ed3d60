"""The oracle, on short histories that are correct or have one defect each."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from tests.campaigns.sim.reference.accounts import READ, WRITE, Accounts, Identity, Permission, User
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.trace import Trace, Violation

PUT = pb.PutRequest(key=b"k", value=b"v")
GET = pb.RangeRequest(key=b"k")
KV = {"key": b"k", "value": b"v", "create_revision": 2, "mod_revision": 2, "version": 1}
NOBODY = Identity()


@pytest.fixture
def oracle() -> Oracle:
    return Oracle(Trace(now=lambda: 0.0), now=lambda: 0.0)


def commit(oracle: Oracle, index: int, **request: Any) -> None:
    oracle.record_entry(index, pb.InternalRaftRequest(**request).SerializeToString())
    oracle.record_applied("m0", index, oracle.revision, oracle.state.compacted)


def put(oracle: Oracle) -> None:
    call = oracle.begin("Put", PUT, NOBODY)
    commit(oracle, 1, put=PUT)
    oracle.done(call, pb.PutResponse(header={"revision": 2}))


def enable_authentication(oracle: Oracle) -> int:
    """Add root, and alice, who may write the key "own". Return the index of the last entry."""
    changes = []
    for name in ("root", "alice"):
        changes += [
            ("auth_user_add", pb.AuthUserAddRequest(name=name, options={"no_password": True})),
            ("auth_role_add", pb.AuthRoleAddRequest(name=name)),
            ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user=name, role=name)),
        ]
    grant = pb.AuthRoleGrantPermissionRequest(name="alice", perm={"key": b"own", "permType": WRITE})
    changes += [("auth_role_grant_permission", grant), ("auth_enable", pb.AuthEnableRequest())]
    for index, (field, request) in enumerate(changes, 1):
        oracle.begin(type(request).__name__, request, NOBODY)
        commit(oracle, index, **{field: request})
    return len(changes)


@pytest.mark.parametrize(
    "response", [{"header": {"revision": 1}}, {"header": {"revision": 2}, "kvs": [KV], "count": 1}]
)
def test_a_read_may_return_any_state_during_its_call(oracle: Oracle, response: dict[str, Any]) -> None:
    call = oracle.begin("Range", GET, NOBODY)
    put(oracle)
    oracle.done(call, pb.RangeResponse(**response))
    assert call.revision == response["header"]["revision"]


@pytest.mark.parametrize(
    ("response", "violation"),
    [
        ({"header": {"revision": 1}}, "is stale"),
        ({"header": {"revision": 2}}, "matches no state"),
        ({"header": {"revision": 2}, "kvs": [KV], "count": 2}, "matches no state"),
        ({"header": {"revision": 3}, "kvs": [KV], "count": 1}, "no such revision"),
    ],
)
def test_a_wrong_read_is_a_violation(oracle: Oracle, response: dict[str, Any], violation: str) -> None:
    put(oracle)
    with pytest.raises(Violation, match=violation):
        oracle.done(oracle.begin("Range", GET, NOBODY), pb.RangeResponse(**response))


@pytest.mark.parametrize("method", ["Range", "Put", "Status"])
@pytest.mark.parametrize("error", [RpcError(Code.INTERNAL, "internal error"), errors.PERMISSION_DENIED()])
def test_an_unexpected_error_is_a_violation(oracle: Oracle, method: str, error: RpcError) -> None:
    request = {"Range": GET, "Put": PUT, "Status": pb.StatusRequest()}[method]
    with pytest.raises(Violation):
        oracle.failed(oracle.begin(method, request, NOBODY), error)


@pytest.mark.parametrize("error", [None, errors.LEADER_CHANGED(), errors.TIMEOUT(), errors.NO_SPACE()])
def test_no_error_is_excused_in_a_healthy_cluster(oracle: Oracle, error: RpcError | None) -> None:
    oracle.has_had_full_disk = True
    oracle.failed(oracle.begin("Put", PUT, NOBODY), error)
    oracle.healthy_since = 0.0
    with pytest.raises(Violation):
        oracle.failed(oracle.begin("Put", PUT, NOBODY), error)


@pytest.mark.parametrize("error", [errors.NO_SPACE(), errors.TOO_MANY_REQUESTS(), errors.CORRUPT()])
def test_a_refusal_needs_its_own_cause_even_during_faults(oracle: Oracle, error: RpcError) -> None:
    with pytest.raises(Violation):
        oracle.failed(oracle.begin("Put", PUT, NOBODY), error)


@pytest.mark.parametrize("wrong_seconds", [0, 58, 62])
def test_a_remaining_ttl_must_fit_the_age_of_its_lease(oracle: Oracle, wrong_seconds: int) -> None:
    def query(remaining_seconds: int) -> None:
        call = oracle.begin("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1), NOBODY)
        oracle.done(call, pb.LeaseTimeToLiveResponse(ID=1, TTL=remaining_seconds, grantedTTL=60))

    oracle.begin("LeaseGrant", grant := pb.LeaseGrantRequest(ID=1, TTL=60), NOBODY)
    commit(oracle, 1, lease_grant=grant)
    query(59)
    with pytest.raises(Violation, match="remaining TTL"):
        query(wrong_seconds)


def test_an_acknowledged_write_needs_an_entry(oracle: Oracle) -> None:
    with pytest.raises(Violation, match="has no log entry"):
        oracle.done(oracle.begin("Put", PUT, NOBODY), pb.PutResponse(header={"revision": 2}))


def test_a_write_with_an_unknown_outcome_may_be_applied_once(oracle: Oracle) -> None:
    oracle.failed(oracle.begin("Put", PUT, NOBODY), None)
    commit(oracle, 1, put=PUT)
    with pytest.raises(Violation, match="twice"):
        commit(oracle, 2, put=PUT)


@pytest.mark.parametrize("error", [errors.LEADER_CHANGED(), errors.TIMEOUT_LEADER_FAIL(), errors.NO_SPACE()])
def test_a_write_that_failed_before_its_timeout_must_not_be_applied(oracle: Oracle, error: RpcError) -> None:
    oracle.has_had_full_disk = True
    oracle.failed(oracle.begin("Put", PUT, NOBODY), error)
    with pytest.raises(Violation, match="after it had failed"):
        commit(oracle, 1, put=PUT)


@pytest.mark.parametrize(
    ("kind", "key", "range_end", "is_allowed"),
    [
        (READ, b"a", b"e", True),  # two adjacent permissions
        (READ, b"a", b"e\0", False),
        (READ, b"a", b"g", False),
        (READ, b"f", b"\0", True),
        (READ, b"e", b"", False),
        (WRITE, b"c", b"d", True),
        (WRITE, b"b", b"d", False),
    ],
)
def test_permissions_must_cover_a_whole_range(kind: int, key: bytes, range_end: bytes, is_allowed: bool) -> None:
    granted = (Permission(b"a", b"c", READ), Permission(b"c", b"e", 2), Permission(b"f", b"\0", READ))
    accounts = Accounts(True, users={"alice": User(None, frozenset({"r"}))}, roles={"r": granted})
    assert accounts.may("alice", kind, key, range_end) == is_allowed


@pytest.mark.parametrize(
    ("write", "is_full", "is_right"),
    [
        (pb.DeleteRangeRequest(key=b"other"), True, True),
        (pb.TxnRequest(failure=[{"request_delete_range": {"key": b"other"}}]), True, True),
        (pb.DeleteRangeRequest(key=b"other"), False, False),
        (pb.DeleteRangeRequest(key=b"own"), True, False),
        (pb.PutRequest(key=b"other"), True, False),
    ],
)
def test_only_a_forbidden_deletion_on_a_full_disk_is_denied_without_an_entry(oracle, write, is_full, is_right):
    last_index = enable_authentication(oracle)
    oracle.has_had_full_disk = is_full
    call = oracle.begin(type(write).__name__.removesuffix("Request"), write, Identity("alice"), last_index)
    with nullcontext() if is_right else pytest.raises(Violation, match="has no log entry"):
        oracle.failed(call, errors.PERMISSION_DENIED())


def test_a_full_disk_does_not_excuse_the_refusal_of_a_transaction_that_only_deletes(oracle: Oracle) -> None:
    oracle.has_had_full_disk = True
    oracle.failed(oracle.begin("Txn", pb.TxnRequest(success=[{"request_put": PUT}]), NOBODY), errors.NO_SPACE())
    deletion = oracle.begin("Txn", pb.TxnRequest(success=[{"request_delete_range": {"key": b"k"}}]), NOBODY)
    with pytest.raises(Violation):
        oracle.failed(deletion, errors.NO_SPACE())
