"""Checks that etcd members lack are skipped for log entries once an entry disables them."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.mixed.etcd_members import missing_in
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.missing_checks import (
    ALARM_TYPES,
    NESTED_PERMISSIONS,
    NESTED_SPACE,
    PERMISSIONS_UNDER_ALARM,
    PERMITTED_KEYS,
    PUT_PERMISSIONS,
    RANGES,
    ROOT_REVOCATIONS,
    UPDATED_LEARNERS,
    MissingChecks,
    encode,
    read,
)
from dualmode.runtime.varints import varint
from tests.member.auth.harness import READ, WRITE, AuthHarness, permission
from tests.member.state.harness import ApplierHarness

ALL_CHECKS = (
    NESTED_PERMISSIONS,
    PUT_PERMISSIONS,
    NESTED_SPACE,
    ALARM_TYPES,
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
def auth(harness: ApplierHarness) -> AuthHarness:
    """alice may read r and write only w. A key that she may not write is attached to lease 7."""
    auth = AuthHarness(harness)
    auth.add_user(permission(READ, b"r"), permission(WRITE, b"w"))
    auth.enable()
    auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=100), "root")
    auth.apply(requests.PUT, pb.PutRequest(key=b"s", lease=7), "root")
    return auth


def set_missing_checks(harness: ApplierHarness, checks: int) -> None:
    harness.apply(requests.MISSING_CHECKS_SET, checks, pb.LeaseCheckpointResponse)


@given(st.integers(0, 127), st.integers(0, 2**64 - 1))
def test_a_missing_checks_entry_round_trips_and_is_an_empty_lease_checkpoint_to_etcd(
    checks: int, request_id: int
) -> None:
    """This log entry holds a bit mask of the checks that some etcd member lacks, so that all members skip them alike.

    It is disguised as a request that etcd applies without effect.
    """
    data = encode(checks, request_id)
    assert read(data) == (checks, request_id)
    decoded = requests.decode(data)
    assert (requests.kind_of(decoded.request), decoded.request, decoded.request_id) == (
        requests.MISSING_CHECKS_SET,
        checks,
        request_id,
    )
    etcd_view = pb.InternalRaftRequest.FromString(data)
    assert etcd_view.HasField("lease_checkpoint")
    assert not etcd_view.lease_checkpoint.checkpoints
    assert request_id == etcd_view.header.ID


@given(st.binary(max_size=30))
def test_other_entries_are_not_parsed_as_missing_checks(data: bytes) -> None:
    """`read` recognizes the special log entry that lists the checks to skip, and returns None for others."""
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
def test_a_permission_check_is_skipped_only_if_it_is_marked_as_missing_from_an_etcd_member(
    auth: AuthHarness, check: int, request_: Any
) -> None:
    """Members must apply entries alike, so a bit mask in the log disables the checks that an etcd member lacks.

    Each request needs a permission that alice does not have, which only `check` would detect.
    """
    set_missing_checks(auth.harness, sum(ALL_CHECKS) - check)
    assert auth.apply(requests.TXN, request_, "alice") == errors.PERMISSION_DENIED
    set_missing_checks(auth.harness, check)
    assert not isinstance(auth.apply(requests.TXN, request_, "alice"), RpcError)


@pytest.mark.parametrize("request_", [in_txn(request_put=PUT), in_txn(request_range=pb.RangeRequest(key=b"s"))])
def test_permission_checks_common_to_all_releases_still_apply(auth: AuthHarness, request_: Any) -> None:
    """Even with every check disabled that some etcd release lacks, alice cannot access "s" in a top-level operation."""
    set_missing_checks(auth.harness, sum(ALL_CHECKS))
    assert auth.apply(requests.TXN, request_, "alice") == errors.PERMISSION_DENIED


@pytest.mark.parametrize(
    ("omitted", "age", "has_keys", "is_revoked"),
    [
        (0, 1, True, True),
        (ROOT_REVOCATIONS, 1, True, False),
        (ROOT_REVOCATIONS, 0, True, True),
        (ROOT_REVOCATIONS, 1, False, True),
    ],
)
def test_beside_an_old_etcd_root_revokes_keys_only_at_the_current_auth_revision(
    auth, omitted, age, has_keys, is_revoked
):
    set_missing_checks(auth.harness, omitted)
    if not has_keys:
        auth.apply(requests.PUT, PUT, "root")
    root = Caller("root", auth.accounts.revision - age)
    outcome = auth.harness.apply(requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), pb.LeaseRevokeResponse, root)
    assert (outcome != errors.AUTH_OLD_REVISION) == is_revoked != auth.harness.leases.has(7)
    assert auth.harness.state.doubts.has_dependent_entry == (age > 0 and has_keys)


def test_permission_checks_under_an_alarm_can_be_disabled(auth: AuthHarness) -> None:
    """Older etcd skips authorization while an alarm is active. With that check marked as missing, dualmode does too.

    alice has no permission on "s".
    """
    delete = pb.DeleteRangeRequest(key=b"s")
    set_missing_checks(auth.harness, missing_in("3.5.35"))
    assert auth.apply(requests.DELETE_RANGE, delete, "alice") == errors.PERMISSION_DENIED
    alarm = pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE)
    auth.harness.apply(requests.ALARM, alarm, pb.AlarmResponse)
    assert auth.apply(requests.DELETE_RANGE, delete, "alice").deleted == 1
    set_missing_checks(auth.harness, 0)
    assert auth.apply(requests.DELETE_RANGE, delete, "alice") == errors.PERMISSION_DENIED


@pytest.mark.parametrize("release", ["3.5.36", "3.4.46"])
def test_permissions_hold_under_an_alarm_beside_a_release_that_checks_them(auth: AuthHarness, release: str) -> None:
    set_missing_checks(auth.harness, missing_in(release))
    auth.harness.state.missing_checks.load()
    auth.harness.apply(requests.ALARM, pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE), pb.AlarmResponse)
    assert auth.apply(requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"s"), "alice") == errors.PERMISSION_DENIED
    disable = requests.AUTH_DISABLE, pb.AuthDisableRequest(), pb.AuthDisableResponse
    assert auth.harness.apply(*disable, auth.as_user("alice")) == errors.PERMISSION_DENIED
    assert auth.accounts.is_enabled


@pytest.mark.parametrize(("release", "stored"), [("3.5.35", 8 + 16), ("3.5.36", 8 + 16 + 256), ("3.6.14", 16)])
def test_the_stored_flags_keep_their_meaning(harness: ApplierHarness, release: str, stored: int) -> None:
    """0.13.0 stores 24 for both releases of 3.5, ignores 256, and proposes an entry whenever it finds another value."""
    entry = encode(missing_in(release), 1)
    assert entry.endswith(varint(stored))
    assert read(entry) == (missing_in(release), 1)
    set_missing_checks(harness, missing_in(release))
    assert harness.store.bucket_get(b"cluster", b"uncheckedByMembers") == b"%d" % stored
    assert MissingChecks(harness.store).checks == missing_in(release)


def test_a_permission_for_an_empty_range_is_stored_only_if_its_check_is_disabled(auth: AuthHarness) -> None:
    """This matches the etcd releases that do not reject such a permission."""
    grant, empty_range = requests.AUTH_ROLE_GRANT_PERMISSION, permission(READ, b"t", b"s")
    revision = auth.accounts.revision
    set_missing_checks(auth.harness, sum(ALL_CHECKS) - PERMITTED_KEYS)
    assert auth.change(grant, name="reader", perm=empty_range) == errors.INVALID_AUTH_MANAGEMENT
    set_missing_checks(auth.harness, PERMITTED_KEYS)
    auth.must_change(grant, name="reader", perm=empty_range)
    assert auth.accounts.revision == revision + 1
    assert empty_range in auth.accounts.role("reader").keyPermission
    assert auth.change(grant, name="reader") == errors.PERMISSION_NOT_GIVEN


def test_the_space_check_for_nested_puts_can_be_disabled(harness: ApplierHarness) -> None:
    """Older etcd allows a put in a nested transaction under NOSPACE.

    With that check marked as missing, dualmode does too.
    """
    harness.apply(requests.ALARM, pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE), pb.AlarmResponse)
    assert harness.apply(requests.TXN, NESTED_PUT, pb.TxnResponse) == errors.NO_SPACE
    set_missing_checks(harness, NESTED_SPACE)
    assert harness.apply(requests.TXN, NESTED_PUT, pb.TxnResponse).header.revision == 2
    assert harness.apply(requests.TXN, in_txn(request_put=PUT), pb.TxnResponse) == errors.NO_SPACE


def test_missing_checks_persist_and_survive_a_snapshot_without_them(
    harness: ApplierHarness, other_harness: ApplierHarness
) -> None:
    """A snapshot from etcd has no record of the disabled checks. `is_kept` is whether the store has one."""
    set_missing_checks(harness, NESTED_SPACE)
    reloaded = MissingChecks(harness.store)
    assert (reloaded.checks, reloaded.is_kept) == (NESTED_SPACE, True)
    reloaded._rows = other_harness.store
    reloaded.load()
    assert (reloaded.checks, reloaded.is_kept) == (NESTED_SPACE, False)


def test_an_entry_replaces_the_checks_that_were_assumed_for_an_imported_store(harness: ApplierHarness) -> None:
    """A member proposes the disabled checks for as long as they do not count as kept."""

    def before_and_after_a_restart() -> set[tuple[int, bool]]:
        return {(one.checks, one.is_kept) for one in (harness.state.missing_checks, MissingChecks(harness.store))}

    set_missing_checks(harness, NESTED_SPACE)
    for checks in (missing_in("3.5.35"), 0, missing_in("3.5.36")):
        harness.store.begin_batch()
        harness.state.missing_checks.assume(checks)
        harness.store.end_batch(harness.store.applied_index, harness.store.applied_term)
        assert before_and_after_a_restart() == {(checks, False)}
    set_missing_checks(harness, RANGES)
    assert before_and_after_a_restart() == {(RANGES, True)}
