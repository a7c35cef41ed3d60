"""An entry whose result depends on etcd's release is noticed, and casts doubt in a member that replays the log."""

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import membershippb
from dualmode.member.offline.dependent_entries import first_dependent_entry
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.cluster.conf_changes import add_change, update_change
from dualmode.member.state.doubts import DATA, FROM_ETCD, REPLAYING, USERS, Doubts
from dualmode.member.state.missing_checks import ALL_CHECKS
from dualmode.peer.member import Member
from dualmode.raft import Entry, EntryType
from tests.member.auth.harness import READ, READWRITE, WRITE, AuthHarness, permission


def txn(*operations):
    return requests.TXN, pb.TxnRequest(success=operations), "alice"


def put(key, **fields):
    return {"request_put": {"key": key, **fields}}


def grant(kind, key, range_end=b"", role="reader"):
    request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission(kind, key, range_end))
    return requests.AUTH_ROLE_GRANT_PERMISSION, request, "root"


def revoke(key, range_end=b""):
    request = pb.AuthRoleRevokePermissionRequest(role="reader", key=key, range_end=range_end)
    return requests.AUTH_ROLE_REVOKE_PERMISSION, request, "root"


ALARM = requests.ALARM, pb.AlarmRequest(action=1, memberID=1, alarm=NOSPACE), "root"
SHARE_LEASE = requests.PUT, pb.PutRequest(key=b"secret", lease=7), "root"
NESTED_WRITE = txn({"request_txn": {"success": [put(b"w")]}})
REVOKE = revoke(b"w")
TWO_RANGES = [grant(READWRITE, b"k"), grant(READWRITE, b"k", b"l")]
LARGE_ROLE = [*TWO_RANGES, *(grant(READ, b"other%d" % number) for number in range(5))]

#: The entries, and whether the result of the last one depends on the release.
HISTORIES = {
    "a permitted write": ([txn(put(b"w", lease=7))], False),
    "a write that every release denies": ([txn(put(b"secret"))], False),
    "a permitted nested write": ([NESTED_WRITE], False),
    "a nested write after a revocation": ([REVOKE, NESTED_WRITE], True),
    "a previous value that the user may not read": ([txn(put(b"w", prev_kv=True))], True),
    "a shared lease": ([SHARE_LEASE, txn(put(b"w", lease=7))], True),
    "a range that the user may not read": ([txn(put(b"w"), {"request_range": {"key": b"secret"}})], True),
    "a range at a future revision": ([txn(put(b"w"), {"request_range": {"key": b"r", "revision": 99}})], True),
    "a write under an alarm": ([ALARM, txn(put(b"w"))], False),
    "a nested write under an alarm": ([ALARM, NESTED_WRITE], True),
    "a denied deletion under an alarm": (
        [ALARM, (requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"secret"), "alice")],
        True,
    ),
    "a denied change of roles under an alarm": (
        [ALARM, (requests.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="new"), "alice")],
        True,
    ),
    "an ordinary grant": ([grant(READ, b"a", b"b")], False),
    "a grant of an empty range": ([grant(READ, b"a", b"a")], True),
    "a withdrawal in a small role": ([*TWO_RANGES, grant(READ, b"k")], False),
    "a withdrawal in a large role": ([*LARGE_ROLE, grant(READ, b"k")], True),
    "a repeated grant in a large role": ([*LARGE_ROLE, grant(READWRITE, b"k")], False),
}


@pytest.fixture
def auth(harness):
    """alice may read r and write w, and lease 7 has no keys."""
    auth = AuthHarness(harness)
    auth.add_user(permission(READ, b"r"), permission(WRITE, b"w"))
    auth.enable()
    auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=100), "root")
    return auth


def in_batch(store, change):
    store.begin_batch()
    change()
    store.end_batch(store.applied_index, store.applied_term)


def apply(auth, history):
    for kind, request, user in history:
        auth.harness.apply(kind, request, pb.LeaseCheckpointResponse, auth.as_user(user))


@pytest.mark.parametrize("omitted", [0, ALL_CHECKS])
@pytest.mark.parametrize(("history", "is_dependent"), HISTORIES.values(), ids=HISTORIES)
def test_an_entry_that_depends_on_an_assumed_release_casts_a_lasting_doubt(auth, history, is_dependent, omitted):
    state = auth.harness.state
    state.missing_checks.checks = omitted
    in_batch(state.store, lambda: state.doubts.add(REPLAYING))
    apply(auth, history[:-1])
    assert not state.doubts.has_dependent_entry
    apply(auth, history[-1:])
    reloaded = Doubts(auth.harness.store)
    assert reloaded.is_unconfirmed == reloaded.has_dependent_entry == is_dependent


def test_such_an_entry_casts_no_doubt_in_a_serving_member(auth):
    apply(auth, [REVOKE, NESTED_WRITE, grant(READ, b"a", b"a")])
    doubts = auth.harness.state.doubts
    assert (doubts.has(), doubts.has_dependent_entry) == (False, True)


@pytest.mark.parametrize(("history", "is_dependent"), HISTORIES.values(), ids=HISTORIES)
def test_such_an_entry_is_found_without_applying_it(auth, history, is_dependent):
    store, revision = auth.harness.store, auth.accounts.revision
    encoded = [
        requests.encode(kind, request.SerializeToString(), 1, Caller(user, 99)) for kind, request, user in history
    ]
    entries = [Entry(EntryType.NORMAL, 1, index, data) for index, data in enumerate(encoded, 1)]
    assert first_dependent_entry(store, store.leases, entries) == (len(entries) if is_dependent else None)
    auth.accounts.load()
    assert auth.accounts.revision == revision


@pytest.mark.parametrize("is_learner", [False, True])
def test_an_update_of_a_learner_depends_on_the_release(harness, is_learner):
    changes = [
        add_change(1, Member(7, ("http://a:1",), is_learner=is_learner)),
        update_change(2, Member(7, ("http://b:1",))),
    ]
    entries = [Entry(EntryType.CONF_CHANGE, 1, index, one.encode()) for index, one in enumerate(changes, 1)]
    assert first_dependent_entry(harness.store, harness.store.leases, entries) == (2 if is_learner else None)


def test_an_empty_range_casts_no_doubt_once_every_release_refuses_it(auth):
    state = auth.harness.state
    auth.harness.apply(
        requests.CLUSTER_VERSION_SET, membershippb.ClusterVersionSetRequest(ver="3.6.0"), pb.LeaseCheckpointResponse
    )
    in_batch(state.store, lambda: state.doubts.add(REPLAYING))
    apply(auth, [grant(READ, b"a", b"a")])
    assert not state.doubts.is_unconfirmed


@pytest.mark.parametrize(
    ("row", "value", "is_unconfirmed"),
    [
        (b"doubts", b"9", True),
        (b"doubts", b"10", True),
        (b"doubts", b"8", False),
        (b"ambiguousGrants", b'[["team", "2f", ""]]', True),
        (b"ambiguousGrants", b"[]", False),
    ],
)
def test_a_doubt_of_0_9_0_lasts_until_a_comparison(harness, row, value, is_unconfirmed):
    store = harness.store
    in_batch(store, lambda: store.bucket_put(b"dualmode", row, value))
    assert Doubts(store).is_unconfirmed == is_unconfirmed
    in_batch(store, Doubts(store).resolve)
    assert not Doubts(store).has()


def test_a_grant_that_0_9_0_has_recorded_is_reported_because_no_comparison_covers_it(harness):
    store = harness.store
    in_batch(store, lambda: store.bucket_put(b"dualmode", b"ambiguousGrants", b'[["team", "2f", ""]]'))
    doubts = Doubts(store)
    in_batch(store, doubts.resolve)
    assert list(doubts.ambiguous_roles) == ["team"]


def test_a_member_that_gets_a_snapshot_from_etcd_is_compared_but_needs_no_majority(harness):
    store, doubts = harness.store, harness.state.doubts
    in_batch(store, lambda: doubts.add(DATA | USERS | REPLAYING | FROM_ETCD))
    in_batch(store, lambda: store.bucket_delete(b"dualmode", b"doubts"))
    doubts.load()
    assert (doubts.has(FROM_ETCD), doubts.is_unconfirmed) == (True, False)


def test_the_grants_of_0_9_0_add_to_its_other_doubts(harness):
    store = harness.store
    in_batch(store, lambda: store.bucket_put(b"dualmode", b"doubts", b"%d" % USERS))
    in_batch(store, lambda: store.bucket_put(b"dualmode", b"ambiguousGrants", b'[["team", "2f", ""]]'))
    assert Doubts(store).has(USERS)
    assert Doubts(store).has(DATA)
