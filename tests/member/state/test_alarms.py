"""Alarms and the storage quota at apply time."""

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.alarms import CORRUPT, NOSPACE, Alarms
from dualmode.member.state.missing_checks import ALARM_TYPES
from dualmode.member.state.quota import Quota
from tests.member.state.harness import ApplierHarness

GET, ACTIVATE, DEACTIVATE = range(3)
PUT_OP = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
DELETE_OP = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a"))

#: (kind, request, response class, refused under NOSPACE, refused under CORRUPT)
REQUESTS = [
    (requests.PUT, pb.PutRequest(key=b"a"), pb.PutResponse, True, True),
    (requests.TXN, pb.TxnRequest(failure=[PUT_OP]), pb.TxnResponse, True, True),
    (
        requests.TXN,
        pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT_OP]))]),
        pb.TxnResponse,
        True,
        True,
    ),
    (requests.TXN, pb.TxnRequest(success=[DELETE_OP]), pb.TxnResponse, False, True),
    (requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a"), pb.DeleteRangeResponse, False, True),
    (requests.COMPACTION, pb.CompactionRequest(revision=1), pb.CompactionResponse, False, True),
    (requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=8, TTL=5), pb.LeaseGrantResponse, True, True),
    (requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), pb.LeaseRevokeResponse, False, True),
]


def apply_alarm(harness: ApplierHarness, action: int, kind: int, member_id: int = 2) -> list[tuple[int, int]]:
    """Apply an alarm request and return (member ID, alarm type) for each alarm in its response."""
    request = pb.AlarmRequest(action=action, memberID=member_id, alarm=kind)
    response = harness.apply(requests.ALARM, request, pb.AlarmResponse)
    return [(alarm.memberID, alarm.alarm) for alarm in response.alarms]


@pytest.fixture
def harness_with_lease(harness: ApplierHarness) -> ApplierHarness:
    """An applier that has lease 7."""
    harness.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=5), pb.LeaseGrantResponse)
    return harness


@pytest.mark.parametrize(("kind", "request_", "response", "no_space", "corrupt"), REQUESTS)
def test_the_corrupt_alarm_rejects_all_changes_and_nospace_only_those_that_add_data(
    harness_with_lease: ApplierHarness, kind: int, request_: Any, response: Any, no_space: bool, corrupt: bool
) -> None:
    """`corrupt` and `no_space` are whether that alarm rejects the request.

    CORRUPT takes precedence if both are active.
    """
    revision = harness_with_lease.store.revision
    apply_alarm(harness_with_lease, ACTIVATE, CORRUPT)
    apply_alarm(harness_with_lease, ACTIVATE, NOSPACE)
    assert (harness_with_lease.apply(kind, request_, response) == errors.CORRUPT) is corrupt
    apply_alarm(harness_with_lease, DEACTIVATE, CORRUPT)
    result = harness_with_lease.apply(kind, request_, response)
    assert (result == errors.NO_SPACE) is no_space
    assert harness_with_lease.store.revision == revision
    if no_space:
        apply_alarm(harness_with_lease, DEACTIVATE, NOSPACE)
        assert not isinstance(harness_with_lease.apply(kind, request_, response), RpcError)


def test_alarms_are_listed_raised_and_disarmed(harness: ApplierHarness) -> None:
    """`apply_alarm` takes an action, an alarm type (0 for all) and a member ID, and returns (member ID, type) pairs."""
    assert apply_alarm(harness, GET, 0) == []
    assert apply_alarm(harness, ACTIVATE, NOSPACE, 3) == [(3, NOSPACE)]
    assert apply_alarm(harness, ACTIVATE, NOSPACE, 3) == [(3, NOSPACE)]
    assert apply_alarm(harness, ACTIVATE, CORRUPT, 0) == [(0, CORRUPT)]
    assert apply_alarm(harness, GET, 0) == [(0, CORRUPT), (3, NOSPACE)]
    assert apply_alarm(harness, GET, NOSPACE) == [(3, NOSPACE)]
    assert apply_alarm(harness, DEACTIVATE, NOSPACE, 4) == []
    assert apply_alarm(harness, DEACTIVATE, NOSPACE, 3) == [(3, NOSPACE)]
    assert apply_alarm(harness, GET, 0) == [(0, CORRUPT)]


def test_disarming_one_members_alarm_leaves_other_alarms_active(harness: ApplierHarness) -> None:
    apply_alarm(harness, ACTIVATE, NOSPACE, 3)
    apply_alarm(harness, ACTIVATE, NOSPACE, 4)
    apply_alarm(harness, DEACTIVATE, NOSPACE, 3)
    assert harness.apply(requests.PUT, pb.PutRequest(key=b"a"), pb.PutResponse) == errors.NO_SPACE


@pytest.mark.parametrize("is_before_3_6", [True, False])
def test_two_alarm_types_follow_old_semantics_with_a_pre_3_6_member(
    harness: ApplierHarness, is_before_3_6: bool
) -> None:
    """etcd before 3.6 enforces only the latest alarm, and none once any is disarmed.

    dualmode must then do the same, also after a restart.
    """
    # This entry records whether the cluster has a member with the old behaviour.
    harness.apply(requests.MISSING_CHECKS_SET, ALARM_TYPES if is_before_3_6 else 0, pb.LeaseCheckpointResponse)

    def refusals() -> list[RpcError | None]:  # the errors of a put and a deletion, the same before and after a reload
        found = []
        for _ in range(2):
            for kind, request, response in (
                (requests.PUT, pb.PutRequest(key=b"a"), pb.PutResponse),
                (requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a"), pb.DeleteRangeResponse),
            ):
                result = harness.apply(kind, request, response)
                found.append(result if isinstance(result, RpcError) else None)
            harness.state.alarms.load()
        assert found[:2] == found[2:]
        return found[:2]

    seen = []
    for action, kind in (
        (ACTIVATE, CORRUPT),
        (ACTIVATE, NOSPACE),
        (DEACTIVATE, NOSPACE),
        (ACTIVATE, NOSPACE),
        (DEACTIVATE, CORRUPT),
        (DEACTIVATE, NOSPACE),
    ):
        apply_alarm(harness, action, kind)
        seen.append(refusals())
    all_corrupt, no_space = [errors.CORRUPT, errors.CORRUPT], [errors.NO_SPACE, None]
    nothing = [None, None]
    if is_before_3_6:
        assert seen == [all_corrupt, no_space, nothing, no_space, nothing, nothing]
    else:
        assert seen == [all_corrupt, all_corrupt, all_corrupt, all_corrupt, no_space, nothing]


def test_alarms_survive_a_restart(harness: ApplierHarness) -> None:
    apply_alarm(harness, ACTIVATE, NOSPACE, 3)  # 3 is the member ID
    reloaded = Alarms(harness.store)
    assert reloaded.has(3, NOSPACE)
    assert not reloaded.is_quiet  # quiet means that no alarm is active
    assert reloaded.refusal(requests.PUT, grows=True) == errors.NO_SPACE


def test_a_write_that_exceeds_the_quota_is_applied_but_returns_no_space(harness: ApplierHarness) -> None:
    """A put costs its data plus 256 bytes, so the second one exceeds the quota of 600 bytes.

    Deleting is still allowed.
    """
    exceeded_at = []
    harness.applier.quota = Quota(600)
    harness.applier.on_quota_exceeded = lambda: exceeded_at.append(harness.store.revision)
    put = pb.PutRequest(key=b"a", value=b"v" * 200)
    assert not isinstance(harness.apply(requests.PUT, put, pb.PutResponse), RpcError)
    assert exceeded_at == []
    assert harness.apply(requests.PUT, put, pb.PutResponse) == errors.NO_SPACE
    assert harness.store.revision == 3
    assert exceeded_at == [3]
    deletion = harness.apply(requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a"), pb.DeleteRangeResponse)
    assert deletion.deleted == 1


def test_a_failed_write_over_the_quota_keeps_its_own_error(harness: ApplierHarness) -> None:
    harness.applier.quota = Quota(1)
    harness.applier.on_quota_exceeded = lambda: pytest.fail("nothing was written")
    put = pb.PutRequest(key=b"a", lease=9)
    assert harness.apply(requests.PUT, put, pb.PutResponse) == errors.LEASE_NOT_FOUND
