"""Checks that etcd members lack are skipped for log entries once an entry disables them."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE
from dualmode.member.state.missing_checks import (
    NESTED_PERMISSIONS,
    NESTED_SPACE,
    PERMISSIONS_UNDER_ALARM,
    PERMITTED_KEYS,
    PUT_PERMISSIONS,
    RANGES,
    UPDATED_LEARNERS,
    MissingChecks,
    encode,
    read,
)
from tests.member.auth.town import READ, WRITE, Town, permission
from tests.member.state.conftest import Bench

ALL = (
    NESTED_PERMISSIONS,
    PUT_PERMISSIONS,
    NESTED_SPACE,
    PERMISSIONS_UNDER_ALARM,
    RANGES,
    PERMITTED_KEYS,
    UPDATED_LEARNERS,
)


def in_txn(**operation: Any) -> Any:
    return pb.TxnRequest(success=[pb.RequestOp(**operation)])


PUT = pb.PutRequest(key=b"s")
NESTED_PUT = in_txn(request_txn=in_txn(request_put=PUT))


@pytest.fixture
def town(bench: Bench) -> Town:
    """alice may read r and write only w. A key that she may not write is attached to lease 7."""
    town = Town(bench)
    town.settle(permission(READ, b"r"), permission(WRITE, b"w"))
    town.enable()
    town.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=100), "root")
    town.apply(requests.PUT, pb.PutRequest(key=b"s", lease=7), "root")
    return town


def say(bench: Bench, checks: int) -> None:
    bench.apply(requests.MISSING_CHECKS_SET, checks, pb.LeaseCheckpointResponse)


@given(st.integers(0, 127), st.integers(0, 2**64 - 1))
def test_the_entry_round_trips_and_is_an_empty_lease_checkpoint_to_etcd(checks: int, request_id: int) -> None:
    data = encode(checks, request_id)
    assert read(data) == (checks, request_id)
    decoded = requests.decode(data)
    assert (decoded.kind, decoded.request, decoded.request_id) == (requests.MISSING_CHECKS_SET, checks, request_id)
    theirs = pb.InternalRaftRequest.FromString(data)
    assert theirs.HasField("lease_checkpoint")
    assert not theirs.lease_checkpoint.checkpoints
    assert request_id == theirs.header.ID


@given(st.binary(max_size=30))
def test_other_entries_are_not_parsed_as_missing_checks(data: bytes) -> None:
    checkpoint = pb.InternalRaftRequest(lease_checkpoint=pb.LeaseCheckpointRequest(), header=pb.RequestHeader(ID=5))
    assert read(checkpoint.SerializeToString()) is None
    for start in (b"", encode(3, 5)[:6], encode(3, 5)):
        assert read(start + data) is None or data == b""


@pytest.mark.parametrize(
    ("check", "request_"),
    [
        (NESTED_PERMISSIONS, NESTED_PUT),
        (PUT_PERMISSIONS, in_txn(request_put=pb.PutRequest(key=b"w", prev_kv=True))),
        (PUT_PERMISSIONS, in_txn(request_put=pb.PutRequest(key=b"w", lease=7))),
    ],
)
def test_missing_permission_checks_are_skipped(town: Town, check: int, request_: Any) -> None:
    say(town.bench, sum(ALL) - check)
    assert town.apply(requests.TXN, request_, "alice") == errors.PERMISSION_DENIED
    say(town.bench, check)
    assert not isinstance(town.apply(requests.TXN, request_, "alice"), RpcError)


@pytest.mark.parametrize("request_", [in_txn(request_put=PUT), in_txn(request_range=pb.RangeRequest(key=b"s"))])
def test_permission_checks_common_to_all_releases_still_apply(town: Town, request_: Any) -> None:
    say(town.bench, sum(ALL))
    assert town.apply(requests.TXN, request_, "alice") == errors.PERMISSION_DENIED


def test_permission_checks_under_an_alarm_can_be_disabled(town: Town) -> None:
    delete = pb.DeleteRangeRequest(key=b"s")
    say(town.bench, PERMISSIONS_UNDER_ALARM)
    assert town.apply(requests.DELETE_RANGE, delete, "alice") == errors.PERMISSION_DENIED
    alarm = pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE)
    town.bench.apply(requests.ALARM, alarm, pb.AlarmResponse)
    assert town.apply(requests.DELETE_RANGE, delete, "alice").deleted == 1
    say(town.bench, 0)
    assert town.apply(requests.DELETE_RANGE, delete, "alice") == errors.PERMISSION_DENIED


def test_a_permission_for_an_empty_range_is_stored_but_grants_nothing(town: Town) -> None:
    """This matches the etcd releases that do not reject such a permission."""
    grant, upside_down = requests.AUTH_ROLE_GRANT_PERMISSION, permission(READ, b"t", b"s")
    revision = town.accounts.revision
    say(town.bench, sum(ALL) - PERMITTED_KEYS)
    assert town.change(grant, name="reader", perm=upside_down) == errors.INVALID_AUTH_MANAGEMENT
    say(town.bench, PERMITTED_KEYS)
    town.done(grant, name="reader", perm=upside_down)
    assert town.accounts.revision == revision + 1
    assert upside_down in town.accounts.role("reader").keyPermission
    assert town.change(grant, name="reader") == errors.PERMISSION_NOT_GIVEN


def test_the_space_check_for_nested_puts_can_be_disabled(bench: Bench) -> None:
    bench.apply(requests.ALARM, pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE), pb.AlarmResponse)
    assert bench.apply(requests.TXN, NESTED_PUT, pb.TxnResponse) == errors.NO_SPACE
    say(bench, NESTED_SPACE)
    assert bench.apply(requests.TXN, NESTED_PUT, pb.TxnResponse).header.revision == 2
    assert bench.apply(requests.TXN, in_txn(request_put=PUT), pb.TxnResponse) == errors.NO_SPACE


def test_missing_checks_persist_and_survive_a_snapshot_without_them(bench: Bench, other_bench: Bench) -> None:
    say(bench, NESTED_SPACE)
    again = MissingChecks(bench.store)
    assert (again.checks, again.is_kept) == (NESTED_SPACE, True)
    again._rows = other_bench.store
    again.load()
    assert (again.checks, again.is_kept) == (NESTED_SPACE, False)
