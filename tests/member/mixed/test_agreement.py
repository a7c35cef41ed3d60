"""A member that may have applied the log differently acknowledges no write until its peers have confirmed it."""

import math
from contextlib import suppress

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.member.cluster.corruption import UNKNOWN_MEMBER
from dualmode.member.mixed import agreement as agreement_module
from dualmode.member.mixed.agreement import Agreement, Verdict, verdict_on
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.member.state.missing_checks import ALL_CHECKS
from dualmode.peer.member import Member
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.auth.harness import READ, permission
from tests.member.cluster.comparing import Cluster
from tests.member.cluster.group import running_group

EMPTY_GRANT = pb.AuthRoleGrantPermissionRequest(name="app", perm=permission(READ, b"a", b"a"))
NESTED_PUT = pb.TxnRequest(success=[{"request_txn": {"success": [{"request_put": {"key": b"a"}}]}}])
PUT = pb.PutRequest(key=b"b")


@pytest.mark.parametrize(
    ("values", "failures", "expected"),
    [
        ({1: 5}, {}, Verdict(True)),
        ({1: 5, 2: 5}, {3: "down"}, Verdict(True, (), "cannot compare with 3: down")),
        ({1: 5}, {2: "down"}, Verdict(False, (), "cannot compare with 2: down")),
        ({1: 5, 2: 5, 3: 6}, {}, Verdict(True, (3,), "differ")),
        ({1: 5, 2: 6, 3: 6}, {}, Verdict(False, (1,), "differ")),
        ({1: 5, 2: 6}, {}, Verdict(False, (UNKNOWN_MEMBER,), "differ")),
        ({1: 5, 2: 6}, {3: "down"}, Verdict(False, (UNKNOWN_MEMBER,), "differ")),
    ],
)
def test_only_a_majority_of_all_members_confirms_one(values, failures, expected):
    assert verdict_on(1, values, failures, "differ") == expected


class MixedCluster(Cluster):
    """The follower is the member under test. The others stand for etcd members that omit every check."""

    def __init__(self, group, leader, follower):
        super().__init__(group, leader, follower)
        self.doubts, self.hand_overs = follower.replica.applier.doubts, 0
        self.others = [member for member in group.members.values() if member is not follower]
        self.peers.etcd_members = set(self.others)
        for member in self.others:
            member.replica.applier.missing_checks.checks = ALL_CHECKS
        self.agreement = Agreement(
            follower.replica,
            self.peers,
            self.checks_of(follower),
            lambda: True,
            self._hand_over,
            follower.log_compactor.take_now,
        )

    async def _hand_over(self):
        self.hand_overs += 1

    def catch_up_with(self, omitted):
        self.follower.replica.applier.missing_checks.checks = omitted
        self.follower.replica.applying.in_batch(lambda _: self.doubts.set_catching_up(True))

    async def submit(self, member, request, user="root", auth_revision=0):
        accounts, reply = member.management.accounts, AwaitableReply()
        caller = Caller(user, auth_revision or accounts.revision) if accounts.is_enabled else ANONYMOUS
        parsed = parse_transaction(request) if isinstance(request, pb.TxnRequest) else request
        member.replica.pending.propose(request.SerializeToString(), parsed, reply, caller)
        await reply.result()
        await until(lambda: len({one.store.applied_index for one in self.group.members.values()}) == 1)

    async def refusal(self):
        """Return what the member logs instead of serving, or None if it serves."""
        with capture_logs() as logs:
            async with trio.open_nursery() as nursery:

                async def confirm():
                    await self.agreement.confirm()
                    nursery.cancel_scope.cancel()

                nursery.start_soon(confirm)
                await until(lambda: self.hand_overs)
                nursery.cancel_scope.cancel()
        return next((entry for entry in logs if "serves no clients" in entry["event"]), None)


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(agreement_module, "CHECK_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(agreement_module, "START_SECONDS", math.inf)
    async with running_group(tmp_path) as group:
        cluster = MixedCluster(group, await group.leader(), await group.follower())
        for member in group.members.values():
            await member.announcer.publish(group.name_of(member), [f"http://{group.name_of(member)}:2379"])
        for request in (
            *(pb.AuthUserAddRequest(name=name, options={"no_password": True}) for name in ("root", "app")),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthRoleAddRequest(name="app"),
            pb.AuthEnableRequest(),
        ):
            await cluster.submit(cluster.leader, request)
        yield cluster


DEPENDENT = [
    pytest.param(EMPTY_GRANT, "root", "the auth revisions differ", id="users"),
    pytest.param(NESTED_PUT, "app", "the keys of", id="keys"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("request_", "user", "reason"), DEPENDENT)
async def test_a_member_that_assumed_the_wrong_release_does_not_serve(cluster, request_, user, reason):
    cluster.catch_up_with(0)
    await cluster.submit(cluster.leader, request_, user)
    refusal = await cluster.refusal()
    assert reason in refusal["error"]
    assert f"member remove {cluster.follower.replica.node.id:x}" in refusal["remedy"]
    assert not cluster.alarmed


@pytest.mark.slow
@pytest.mark.parametrize(("request_", "user", "_"), DEPENDENT)
async def test_a_member_that_assumed_the_right_release_serves_once_it_is_confirmed(cluster, request_, user, _):
    cluster.catch_up_with(ALL_CHECKS)
    await cluster.submit(cluster.leader, request_, user)
    cluster.peers.unreachable = set(cluster.others)
    assert "connection refused" in (await cluster.refusal())["error"]
    cluster.peers.unreachable, cluster.hand_overs = set(), 0
    assert await cluster.refusal() is None
    await cluster.submit(cluster.follower, PUT)


@pytest.mark.slow
async def test_a_member_that_has_rejected_a_learner_which_the_others_accept_does_not_serve(cluster):
    cluster.catch_up_with(0)
    cluster.follower.membership.max_learners, reply = 0, AwaitableReply()
    cluster.leader.replica.pending.propose_change(add_change(1, Member(7, ("http://seven:1",), is_learner=True)), reply)
    await reply.result()
    await until(lambda: cluster.doubts.about_data)
    assert "its member list differs for 7" in (await cluster.refusal())["error"]


@pytest.mark.slow
async def test_the_keys_are_confirmed_without_etcds_metrics(cluster):
    cluster.catch_up_with(ALL_CHECKS)
    await cluster.submit(cluster.leader, NESTED_PUT, "app")
    cluster.peers.load_balanced_to = cluster.follower
    assert await cluster.refusal() is None
    assert not cluster.doubts.is_unconfirmed


@pytest.mark.slow
async def test_two_members_that_have_made_the_same_mistake_do_not_confirm_each_other(cluster):
    [twin] = [member for member in cluster.others if member is not cluster.leader]
    cluster.peers.etcd_members.remove(twin)
    cluster.catch_up_with(0)
    twin.replica.applier.missing_checks.checks = 0
    twin.replica.applying.in_batch(lambda _: twin.replica.applier.doubts.set_catching_up(True))
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    assert "the auth revisions differ" in (await cluster.refusal())["error"]


@pytest.mark.slow
async def test_a_quorum_of_the_voters_confirms_a_member_whatever_the_learners(cluster):
    cluster.catch_up_with(ALL_CHECKS)
    reply = AwaitableReply()
    cluster.leader.replica.pending.propose_change(add_change(1, Member(7, ("http://seven:1",), is_learner=True)), reply)
    await reply.result()
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    cluster.peers.unreachable = set(cluster.others) - {cluster.leader}
    assert await cluster.refusal() is None


@pytest.mark.slow
async def test_a_member_without_doubts_serves_although_it_cannot_compare(cluster):
    cluster.catch_up_with(0)
    cluster.peers.unreachable = set(cluster.others)
    assert await cluster.refusal() is None
    await cluster.submit(cluster.follower, PUT)


@pytest.mark.slow
async def test_a_running_member_whose_users_come_to_differ_raises_the_alarm(cluster, nursery):
    await cluster.agreement.confirm()
    nursery.start_soon(cluster.agreement.run)
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    await until(lambda: cluster.alarmed)
    assert cluster.alarmed == [cluster.follower]


@pytest.mark.slow
async def test_an_entry_with_a_later_auth_revision_stops_acknowledgements_without_any_comparison(
    cluster, nursery, monkeypatch
):
    monkeypatch.setattr(agreement_module, "CONFIRMATION_SECONDS", 0)
    await cluster.agreement.confirm()
    cluster.peers.unreachable = set(cluster.others)
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    await cluster.submit(cluster.leader, PUT)
    with pytest.raises(RpcError, match="users may differ") as raised:
        await cluster.submit(cluster.follower, PUT)
    assert raised.value.code == Code.UNAVAILABLE
    nursery.start_soon(cluster.agreement.run)
    await until(lambda: cluster.alarmed)
    assert cluster.alarmed == [cluster.follower]


def change_users_during_comparisons(cluster, request, times):
    """Apply `request` while each of the next `times` readings of etcd's metrics is in flight."""
    read, left = cluster.peers.metrics, iter(range(times))

    async def metrics(url):
        if next(left, None) is not None:
            with suppress(RpcError):
                await cluster.submit(cluster.leader, request)
        return await read(url)

    cluster.peers.metrics = metrics


@pytest.mark.slow
async def test_a_member_serves_only_once_its_doubt_is_resolved_although_refused_grants_keep_arriving(cluster):
    cluster.catch_up_with(ALL_CHECKS)
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    refused = pb.AuthRoleGrantPermissionRequest(name="missing", perm=EMPTY_GRANT.perm)
    change_users_during_comparisons(cluster, refused, 100)
    await cluster.agreement.confirm()
    await cluster.submit(cluster.follower, PUT)


@pytest.mark.slow
async def test_users_that_change_during_the_comparisons_raise_no_alarm(cluster, nursery, monkeypatch):
    monkeypatch.setattr(agreement_module, "CONFIRMATION_SECONDS", 0)
    await cluster.agreement.confirm()
    cluster.catch_up_with(ALL_CHECKS)
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    grant = pb.AuthRoleGrantPermissionRequest(name="app", perm=permission(READ, b"a"))
    change_users_during_comparisons(cluster, grant, 6)
    nursery.start_soon(cluster.agreement.run)
    await until(lambda: not cluster.doubts.is_unconfirmed)
    assert not cluster.alarmed


@pytest.mark.slow
async def test_a_jwt_from_before_a_restore_casts_no_doubt(cluster):
    cluster.doubts.are_tokens_current = False
    await cluster.submit(cluster.leader, PUT, auth_revision=99)
    await cluster.submit(cluster.follower, PUT)
    assert not cluster.doubts.about_users


@pytest.mark.slow
async def test_the_log_loses_its_start_once_it_has_an_entry_that_depends_on_the_release(cluster):
    group, name = cluster.group, cluster.group.name_of(cluster.follower)
    assert cluster.follower.opened.raft_storage.first_index() == 1
    await cluster.submit(cluster.leader, EMPTY_GRANT)
    assert {member.opened.raft_storage.first_index() for member in group.members.values()} == {2}
    await group.stop(name)
    assert (await group.start(name)).opened.raft_storage.first_index() == 2
