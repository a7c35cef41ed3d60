"""An entry whose result depends on etcd's release is noticed, and casts doubt if the release was only assumed."""

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import membershippb
from dualmode.member.offline.dependent_entries import first_dependent_entry
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.cluster.conf_changes import add_change, update_change
from dualmode.member.state.doubts import Doubts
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

#: The entries, and what the last of them puts in doubt.
HISTORIES = {
    "a permitted write": ([txn(put(b"w", lease=7))], None),
    "a write that every release denies": ([txn(put(b"secret"))], None),
    "a permitted nested write": ([NESTED_WRITE], None),
    "a nested write after a revocation": ([REVOKE, NESTED_WRITE], "data"),
    "a previous value that the user may not read": ([txn(put(b"w", prev_kv=True))], "data"),
    "a shared lease": ([SHARE_LEASE, txn(put(b"w", lease=7))], "data"),
    "a range that the user may not read": ([txn(put(b"w"), {"request_range": {"key": b"secret"}})], "data"),
    "a range at a future revision": ([txn(put(b"w"), {"request_range": {"key": b"r", "revision": 99}})], "data"),
    "a write under an alarm": ([ALARM, txn(put(b"w"))], None),
    "a nested write under an alarm": ([ALARM, NESTED_WRITE], "data"),
    "a denied deletion under an alarm": (
        [ALARM, (requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"secret"), "alice")],
        "data",
    ),
    "a denied change of roles under an alarm": (
        [ALARM, (requests.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="new"), "alice")],
        "users",
    ),
    "an ordinary grant": ([grant(READ, b"a", b"b")], None),
    "a grant of an empty range": ([grant(READ, b"a", b"a")], "users"),
    "a withdrawal in a small role": ([*TWO_RANGES, grant(READ, b"k")], None),
    "a withdrawal in a large role": ([*LARGE_ROLE, grant(READ, b"k")], "users"),
    "a repeated grant in a large role": ([*LARGE_ROLE, grant(READWRITE, b"k")], None),
}


@pytest.fixture
def auth(harness):
    """alice may read r and write w, and lease 7 has no keys."""
    auth = AuthHarness(harness)
    auth.add_user(permission(READ, b"r"), permission(WRITE, b"w"))
    auth.enable()
    auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=100), "root")
    return auth


def apply(auth, history):
    for kind, request, user in history:
        auth.harness.apply(kind, request, pb.LeaseCheckpointResponse, auth.as_user(user))


def subject_of(doubts):
    return "users" if doubts.about_users else "data" if doubts.about_data else None


@pytest.mark.parametrize("omitted", [0, ALL_CHECKS])
@pytest.mark.parametrize(("history", "subject"), HISTORIES.values(), ids=HISTORIES)
def test_an_entry_that_depends_on_an_assumed_release_casts_a_lasting_doubt(auth, history, subject, omitted):
    applier = auth.harness.applier
    applier.missing_checks.checks = omitted
    applier.doubts.are_checks_recorded = lambda: False
    apply(auth, history[:-1])
    assert not applier.doubts.has_dependent_entry
    apply(auth, history[-1:])
    reloaded = Doubts(auth.harness.store)
    assert (subject_of(reloaded), reloaded.has_dependent_entry) == (subject, subject is not None)


def test_such_an_entry_casts_no_doubt_once_the_releases_are_recorded(auth):
    apply(auth, [REVOKE, NESTED_WRITE, grant(READ, b"a", b"a")])
    doubts = auth.harness.applier.doubts
    assert (subject_of(doubts), doubts.has_dependent_entry) == (None, True)


@pytest.mark.parametrize(("history", "subject"), HISTORIES.values(), ids=HISTORIES)
def test_such_an_entry_is_found_without_applying_it(auth, history, subject):
    store, revision = auth.harness.store, auth.accounts.revision
    encoded = [
        requests.encode(kind, request.SerializeToString(), 1, Caller(user, 99)) for kind, request, user in history
    ]
    entries = [Entry(EntryType.NORMAL, 1, index, data) for index, data in enumerate(encoded, 1)]
    assert first_dependent_entry(store, store.leases, entries) == (len(entries) if subject else None)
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
    applier = auth.harness.applier
    auth.harness.apply(
        requests.CLUSTER_VERSION_SET, membershippb.ClusterVersionSetRequest(ver="3.6.0"), pb.LeaseCheckpointResponse
    )
    applier.doubts.are_checks_recorded = lambda: False
    apply(auth, [grant(READ, b"a", b"a")])
    assert not applier.doubts.is_unconfirmed


@pytest.mark.parametrize(
    ("has_etcd_peers", "later", "expected"),
    [
        (False, [], []),
        (True, [], [("reader", b"k", b"")]),
        (True, [revoke(b"k", b"l"), grant(READWRITE, b"k")], [("reader", b"k", b"")]),
        (True, [revoke(b"k")], []),
        (True, [(requests.AUTH_ROLE_DELETE, pb.AuthRoleDeleteRequest(role="reader"), "root")], []),
    ],
)
def test_a_grant_that_etcd_may_apply_differently_is_stored_until_it_is_revoked(auth, has_etcd_peers, later, expected):
    doubts = auth.harness.applier.doubts
    doubts.has_etcd_peers = lambda: has_etcd_peers
    apply(auth, [*LARGE_ROLE, grant(READ, b"k"), *later])
    assert doubts.ambiguous_grants == Doubts(auth.harness.store).ambiguous_grants == expected
