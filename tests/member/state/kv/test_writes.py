"""Put, DeleteRange and Compact respond as in etcd."""

from typing import Any

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from tests.member.state.harness import ApplierHarness


def put(harness: ApplierHarness, key: bytes, value: bytes = b"", **fields: Any) -> Any:
    return harness.apply(requests.PUT, pb.PutRequest(key=key, value=value, **fields), pb.PutResponse)


def delete(harness: ApplierHarness, key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
    request = pb.DeleteRangeRequest(key=key, range_end=range_end, **fields)
    return harness.apply(requests.DELETE_RANGE, request, pb.DeleteRangeResponse)


def test_a_put_advances_the_revision_and_returns_the_previous_record(harness: ApplierHarness) -> None:
    first = put(harness, b"a", b"1")
    assert (first.header.revision, first.header.cluster_id, first.header.member_id) == (2, 1, 2)
    assert not first.HasField("prev_kv")
    second = put(harness, b"a", b"2", prev_kv=True)
    assert second.header.revision == 3
    assert (second.prev_kv.value, second.prev_kv.version, second.prev_kv.mod_revision) == (b"1", 1, 2)


def test_ignore_value_and_ignore_lease_keep_the_existing_fields(harness: ApplierHarness) -> None:
    """Each flag keeps only its own field: a put with just `ignore_value` still detaches the key from its lease."""
    harness.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=60), pb.LeaseGrantResponse)
    put(harness, b"a", b"1", lease=7)
    put(harness, b"a", ignore_value=True)
    before = put(harness, b"a", b"2", ignore_lease=True, prev_kv=True).prev_kv
    assert (before.value, before.lease) == (b"1", 0)
    put(harness, b"a", b"3", lease=7)
    put(harness, b"a", b"4", ignore_lease=True)
    after = put(harness, b"a", prev_kv=True).prev_kv
    assert (after.value, after.lease) == (b"4", 7)


def test_a_failed_put_changes_nothing(harness: ApplierHarness) -> None:
    assert put(harness, b"a", b"1", lease=9) == errors.LEASE_NOT_FOUND
    assert put(harness, b"a", ignore_value=True) == errors.KEY_NOT_FOUND
    assert put(harness, b"a", ignore_value=True, lease=9) == errors.LEASE_NOT_FOUND
    assert harness.store.revision == 1


def test_a_delete_advances_the_revision_only_if_it_removes_a_key(harness: ApplierHarness) -> None:
    put(harness, b"a", b"1")
    put(harness, b"b", b"2")
    nothing = delete(harness, b"x", prev_kv=True)
    assert (nothing.header.revision, nothing.deleted, len(nothing.prev_kvs)) == (3, 0, 0)
    both = delete(harness, b"a", b"\0", prev_kv=True)
    assert (both.header.revision, both.deleted) == (4, 2)
    assert [kv.key for kv in both.prev_kvs] == [b"a", b"b"]


def test_compacting_a_compacted_or_future_revision_fails(harness: ApplierHarness) -> None:
    put(harness, b"a", b"1")
    compact = lambda revision: harness.apply(  # noqa: E731
        requests.COMPACTION, pb.CompactionRequest(revision=revision), pb.CompactionResponse
    )
    assert compact(3) == errors.FUTURE_REVISION
    assert compact(2).header.revision == 2
    assert compact(2) == errors.COMPACTED
    assert compact(1) == errors.COMPACTED


def test_revoking_a_lease_deletes_its_keys_at_one_revision(harness: ApplierHarness) -> None:
    harness.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=60), pb.LeaseGrantResponse)
    put(harness, b"b", lease=7)
    put(harness, b"a", lease=7)
    response = harness.apply(requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), pb.LeaseRevokeResponse)
    assert response.header.revision == 4
    assert harness.store.select(b"\0", b"\0", 0, 0) == []
    assert harness.apply(requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), pb.LeaseRevokeResponse) == (
        errors.LEASE_NOT_FOUND
    )


def test_alarms_are_deduplicated_and_persisted(harness: ApplierHarness) -> None:
    activate = pb.AlarmRequest(action=1, memberID=5, alarm=1)  # ACTIVATE, NOSPACE
    for _ in range(2):
        assert len(harness.apply(requests.ALARM, activate, pb.AlarmResponse).alarms) == 1
    reread = type(harness.state.alarms)(harness.store)  # reload from the store
    assert [(alarm.memberID, alarm.alarm) for alarm in reread.raised()] == [(5, 1)]
    clear = pb.AlarmRequest(action=2, memberID=5, alarm=1)  # DEACTIVATE, NOSPACE
    assert len(harness.apply(requests.ALARM, clear, pb.AlarmResponse).alarms) == 1
    assert len(harness.apply(requests.ALARM, clear, pb.AlarmResponse).alarms) == 0
    assert not harness.state.alarms.is_raised(1)


def test_an_entry_of_an_unknown_kind_changes_nothing(harness: ApplierHarness) -> None:
    assert harness.apply(9999, None, pb.PutResponse).header.revision == 1
