"""A member's options, and the changes of its state, reach the parts that act on them."""

import os
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import AuthSettings, PrefixLimit
from dualmode.member.mixed.etcd_members import EtcdMembers, missing_in
from dualmode.member.replica.peers import NoPeers
from dualmode.member.replica.replica import Replica
from dualmode.member.state.cluster.conf_changes import add_change, remove_change, update_change
from dualmode.member.state.doubts import Doubts
from dualmode.member.state.missing_checks import NESTED_SPACE, UPDATED_LEARNERS
from dualmode.peer.member import Member
from dualmode.raft import Entry, Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply, LocalCall
from dualmode.rpc.metadata import CallMetadata
from tests.harness.waiting import until
from tests.member.cluster.group import InMemoryPeers, outcome, stable_group
from tests.member.concurrency.client import MemberClient
from tests.member.harness import QUICK_DISK, FakeFreeSpace, running_member, submit
from tests.member.watch.fakes import FakeStream
from tests.storage.full_disk import full_disk

#: Few ticks, so that minutes pass quickly.
SLOW_TICKS = {"heartbeat_seconds": 2.0, "election_seconds": 4.0}


class IdleStream(FakeStream):
    """A stream whose client requires a leader, sends `requests` and then stays silent."""

    def __init__(self, *requests):
        super().__init__()
        self.metadata = CallMetadata(((b"hasleader", b"true"),))
        self._requests = [request.SerializeToString() for request in requests]

    async def receive(self):
        return self._requests.pop(0) if self._requests else await trio.sleep_forever()


@asynccontextmanager
async def member_client(directory, **options):
    options = {"environment": QUICK_DISK, "segment_bytes": 1 << 20, "fsync": False} | SLOW_TICKS | options
    async with running_member(directory, **options) as member, trio.open_nursery() as nursery:
        yield MemberClient(member, nursery)
        nursery.cancel_scope.cancel()


async def advance_to(clock, seconds, step_seconds=1.0):
    while trio.current_time() < seconds:
        await wait_all_tasks_blocked()
        clock.jump(step_seconds)
    await wait_all_tasks_blocked()


async def change(member, conf_change):
    reply = AwaitableReply()
    member.replica.pending.propose_change(conf_change, reply)
    return await outcome(reply)


async def enable_authentication(client):
    await client.call("UserAdd", name="root", password="secret")
    await client.call("UserGrantRole", user="root", role="root")
    await client.call("AuthEnable")


def learner(member_id, host="learner"):
    return Member(member_id, (f"http://{host}{member_id}:2380",), is_learner=True)


async def test_incremental_work_lets_the_thread_of_the_log_finish_before_each_step(tmp_path):
    may_finish = trio.Event()

    class BusyDisk:
        def __init__(self, *arguments):
            self._disk = QUICK_DISK.make_disk_sync(*arguments)

        def __getattr__(self, name):
            return getattr(self._disk, name)

        async def let_finish(self):
            await may_finish.wait()

    environment = replace(QUICK_DISK, make_disk_sync=BusyDisk)
    may_finish.set()
    async with member_client(tmp_path, environment=environment) as client:
        for number in range(4):
            await client.call("Put", key=b"%d" % number, value=bytes(1 << 20))
        may_finish = trio.Event()
        call = client.start_call("HashKV")
        await wait_all_tasks_blocked()
        assert may_finish.statistics().tasks_waiting
        may_finish.set()
        assert (await client.response("HashKV", call)).hash


# --- Options -----------------------------------------------------------------------------------------------------


def gets(count):
    return "Txn", {"success": [{"request_range": {"key": b"a"}}] * count}


def put(key, size_bytes):
    return "Put", {"key": key, "value": bytes(size_bytes)}


BOTH_QUOTAS = {"quota_bytes": 20_000, "prefix_limits": (PrefixLimit(b"a", max_bytes=5000),)}


@pytest.mark.parametrize(
    ("options", "accepted", "refused", "message"),
    [
        ({"max_txn_operations": 3}, gets(3), gets(4), errors.TOO_MANY_OPERATIONS.message),
        ({"max_request_bytes": 1000}, put(b"a", 900), put(b"a", 1000), errors.REQUEST_TOO_LARGE.message),
        ({"quota_bytes": 20_000}, put(b"a", 4000), put(b"b", 17_000), errors.NO_SPACE.message),
        (BOTH_QUOTAS, put(b"a", 4000), put(b"b", 17_000), errors.NO_SPACE.message),
        (BOTH_QUOTAS, put(b"a", 4000), put(b"ab", 2000), "prefix"),
    ],
)
async def test_a_limit_refuses_only_what_exceeds_it(tmp_path, options, accepted, refused, message):
    async with member_client(tmp_path, **options) as client:
        revision = (await client.call(accepted[0], **accepted[1])).header.revision
        assert message in (await client.expect_error(refused[0], **refused[1])).message
        assert client.member.store.revision == revision


async def test_a_range_that_exceeds_a_limit_is_logged_with_the_flag(tmp_path):
    async with member_client(tmp_path, max_range_keys=1) as client:
        for key in (b"a", b"b"):
            await client.call("Put", key=key)
        with capture_logs() as logs:
            await client.expect_error("Range", key=b"a", range_end=b"c")
        assert [line["limit"] for line in logs if "limit" in line] == ["--max-range-keys"]


async def test_the_log_adds_only_as_many_learners_as_are_allowed(tmp_path):
    async with member_client(tmp_path, max_learners=3) as client:
        for member_id in range(1, 5):
            await change(client.member, add_change(member_id, learner(member_id)))
        assert client.member.replica.conf_state.learners == (1, 2, 3)


@pytest.mark.parametrize(("interval_seconds", "expiry_seconds"), [(1, 7), (20, 20)])
async def test_a_lease_outlasts_an_election_and_expires_at_the_next_check(
    tmp_path, interval_seconds, expiry_seconds, mock_clock
):
    async with member_client(tmp_path, lease_expiry_interval_seconds=interval_seconds) as client:
        await advance_to(mock_clock, 0.5, 0.5)
        lease = await client.call("LeaseGrant", TTL=1)
        assert lease.TTL == 6
        await client.call("Put", key=b"a", lease=lease.ID)
        await advance_to(mock_clock, expiry_seconds - 0.5, 0.5)
        assert await client.keys() == [b"a"]
        await advance_to(mock_clock, expiry_seconds + 0.5, 0.5)
        assert await client.keys() == []


async def test_a_lease_with_keys_expires_while_authentication_is_enabled(tmp_path, mock_clock):
    async with member_client(tmp_path, auth=AuthSettings(bcrypt_cost=4)) as client:
        await client.call("LeaseGrant", ID=1, TTL=10)
        await client.call("Put", key=b"a", lease=1)
        await enable_authentication(client)
        await advance_to(mock_clock, 20)
        assert client.member.store.get(b"a") is None


async def test_a_restart_extends_a_lease_by_an_election_timeout(tmp_path, mock_clock):
    async with member_client(tmp_path) as client:
        await client.call("LeaseGrant", ID=1, TTL=100)
    async with member_client(tmp_path) as client:
        assert (await client.call("LeaseTimeToLive", ID=1)).TTL == 104


async def test_a_forwarded_write_outlasts_an_election_of_many_heartbeats(tmp_path, mock_clock):
    async with member_client(tmp_path, heartbeat_seconds=0.05, election_seconds=5.0) as client:
        replica = client.member.replica
        write = Entry(data=pb.InternalRaftRequest(header={"ID": 1}, put={"key": b"a"}).SerializeToString())
        replica.peer_messages.skip_to_term(replica.node.term + 1)
        replica.peer_messages.receive(Message(MessageType.PROPOSAL, to=replica.node.id, sender=1, entries=[write]))
        await advance_to(mock_clock, 11, 0.05)
        assert await client.keys() == [b"a"]


async def test_a_restart_within_a_second_repeats_no_generated_lease_id(tmp_path):
    lease_ids = set()
    for seconds in (1e9, 1e9 + 0.5):
        environment = replace(QUICK_DISK, unix_seconds=lambda seconds=seconds: seconds)
        async with member_client(tmp_path, environment=environment) as client:
            lease_ids.add(lease_id := (await client.call("LeaseGrant", TTL=100)).ID)
            await client.call("LeaseRevoke", ID=lease_id)
    assert len(lease_ids) == 2


async def test_a_store_that_comes_close_to_its_quota_is_logged_once(tmp_path):
    async with member_client(tmp_path, quota_bytes=100_000) as client:
        for size_bytes, is_logged in (70_000, False), (15_000, True), (1000, False):
            with capture_logs() as logs:
                await client.call("Put", key=b"a", value=bytes(size_bytes))
            assert any(line["event"] == "store is close to its quota" for line in logs) == is_logged


async def test_a_quiet_watch_gets_its_progress_at_most_a_fifth_late(tmp_path, mock_clock):
    async with member_client(tmp_path, watch_progress_seconds=20.0) as client:
        stream = IdleStream(pb.WatchRequest(create_request={"key": b"a", "progress_notify": True}))
        client.nursery.start_soon(client.method("Watch").handler, stream)
        await advance_to(mock_clock, 19)
        assert [response.created for response in stream.take_responses()] == [True]
        await advance_to(mock_clock, 25)
        assert [response.created for response in stream.take_responses()] == [False]


@pytest.mark.parametrize(
    ("options", "seconds", "compacted"),
    [
        ({"auto_compaction_mode": "revision", "auto_compaction_revisions": 2, "auto_compaction_seconds": 50.0}, 300, 4),
        ({"auto_compaction_mode": "periodic", "auto_compaction_revisions": 2, "auto_compaction_seconds": 50.0}, 100, 6),
    ],
    ids=["revision", "periodic"],
)
async def test_automatic_compaction_keeps_the_retention_of_its_mode(tmp_path, options, seconds, compacted, mock_clock):
    async with member_client(tmp_path, **options) as client:
        for _ in range(5):
            await client.call("Put", key=b"a")
        await advance_to(mock_clock, seconds - 5, 5)
        await client.call("Range", key=b"a", revision=2)
        await advance_to(mock_clock, seconds + 5, 5)
        await client.call("Range", key=b"a", revision=compacted)
        assert await client.expect_error("Range", key=b"a", revision=compacted - 1) == errors.COMPACTED


@pytest.mark.parametrize(("scale", "is_shortened"), [(1.0, False), (0.0001, True)])
async def test_a_memory_limit_shortens_the_log_in_memory(tmp_path, scale, is_shortened):
    async with member_client(tmp_path) as client:
        client.member.scale_caches(scale)
        await client.call("Put", key=b"a", value=bytes(100_000))
        await client.member.compactors.log.wait_until_taken()
        assert (client.member.opened.raft_storage.first_index() > 1) == is_shortened


@pytest.mark.parametrize("is_chosen", [False, True])
async def test_only_a_chosen_version_keeps_proposals_fit_for_its_oldest_etcd(tmp_path, is_chosen):
    async with member_client(tmp_path, highest_cluster_version="3.5", is_version_chosen=is_chosen) as client:
        assert client.member.state.missing_checks.for_proposals == (missing_in("3.5.0") if is_chosen else 0)


@pytest.mark.parametrize(("version", "has_old_members"), [("3.4", True), ("3.5", False)])
async def test_a_member_that_keeps_version_3_4_expects_old_members_from_the_start(tmp_path, version, has_old_members):
    async with member_client(tmp_path, highest_cluster_version=version) as client:
        assert await client.member.announcer.has_old_members() == has_old_members


# --- Changes of state --------------------------------------------------------------------------------------------


async def test_a_store_that_refuses_writes_counts_as_a_full_disk(tmp_path):
    """A quota of the file system does not show in its free space."""
    async with member_client(tmp_path) as client:
        replica = client.member.replica
        with full_disk(client.member.store.backend) as engine:
            engine.can_write = False
            replica.check_space()
            assert not replica.free_space.has_space
        replica.check_space()
        assert replica.free_space.has_space


@pytest.mark.parametrize(("free_mb", "has_space"), [(150, True), (90, False)])
async def test_a_snapshot_file_leaves_only_a_tenth_of_a_small_disk_free(tmp_path, monkeypatch, free_mb, has_space):
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((10**6, 10**6, 1000, 0, free_mb, 0, 0, 0, 0, 255)))
    async with member_client(tmp_path) as client:
        assert client.member.snapshots.files.has_space() == has_space


async def test_a_disk_that_reaches_its_reserve_causes_a_log_snapshot(tmp_path):
    disk = FakeFreeSpace()
    async with member_client(tmp_path, environment=replace(QUICK_DISK, statvfs=disk)) as client:
        member = client.member
        await client.call("Put", key=b"a")
        disk.is_full = True
        member.replica.check_space()
        await member.compactors.log.wait_until_taken()
        assert member.compactors.log.newest.index == member.store.applied_index


@pytest.mark.plain
@pytest.mark.parametrize(
    ("name", "value", "ended"),
    [
        ("has_leader_for_calls", False, "watch"),
        ("has_leader_for_keep_alives", False, "keep-alive"),
        ("is_cut_off_by_disk", True, "lock"),
    ],
)
async def test_each_kind_of_waiting_call_ends_after_three_election_timeouts_in_its_own_outage(
    tmp_path, name, value, ended, monkeypatch, mock_clock
):
    async with member_client(tmp_path) as client:
        watch, keep_alive = IdleStream(), IdleStream()
        client.nursery.start_soon(client.method("Watch").handler, watch)
        client.nursery.start_soon(client.method("LeaseKeepAlive").handler, keep_alive)
        holder, waiter = [(await client.call("LeaseGrant", TTL=100)).ID for _ in range(2)]
        await client.call("Lock", name=b"lock", lease=holder)
        lock = client.start_call("Lock", name=b"lock", lease=waiter)
        await wait_all_tasks_blocked()
        healthy = {"has_leader_for_calls": True, "has_leader_for_keep_alives": True, "is_cut_off_by_disk": False}
        for attribute, state in (healthy | {name: value}).items():
            monkeypatch.setattr(Replica, attribute, state)

        async def failures():
            found = {"watch": watch.error, "keep-alive": keep_alive.error, "lock": lock.is_over and await outcome(lock)}
            return {kind: error for kind, error in found.items() if error}

        await advance_to(mock_clock, 11)
        assert await failures() == {}
        await advance_to(mock_clock, 12)
        assert await failures() == {ended: errors.NO_LEADER}


@pytest.mark.plain
@pytest.mark.parametrize("is_dependent", [False, True])
async def test_an_entry_that_depends_on_the_release_makes_new_members_start_from_a_snapshot(
    tmp_path, is_dependent, monkeypatch
):
    async with member_client(tmp_path) as client:
        monkeypatch.setattr(Doubts, "has_dependent_entry", is_dependent)
        await client.call("Put", key=b"a")
        assert client.member.opened.raft_storage.first_index() == 1 + is_dependent


async def test_a_start_computes_the_digest_that_an_earlier_release_has_left_outdated(tmp_path):
    async with member_client(tmp_path) as client:
        client.member.store.digest.is_complete = False  # It then leaves the row as it is.
        await client.call("Put", key=b"a")
    async with member_client(tmp_path) as client:
        await until(lambda: client.member.calls.hasher.digest_at(2), 10)


@pytest.mark.parametrize(("checks", "is_promotable"), [(0, True), (NESTED_SPACE, True), (UPDATED_LEARNERS, False)])
async def test_an_update_makes_a_learner_unpromotable_only_beside_an_etcd_that_does(tmp_path, checks, is_promotable):
    async with member_client(tmp_path) as client:
        await change(client.member, add_change(1, learner(1)))
        client.member.state.missing_checks.checks = checks
        await change(client.member, update_change(2, Member(1, ("http://moved:2380",))))
        assert client.member.state.membership.get(1).is_promotable == is_promotable


@pytest.mark.parametrize(("version", "offset"), [("3.5.2", 0), ("3.5.3", -1)])
async def test_a_simple_token_has_the_format_of_the_oldest_peer(tmp_path, version, offset):
    class Peers(NoPeers):
        def server_version(self, member_id):
            return version if member_id == 1 else "3.6.0"

    async with member_client(tmp_path, peers=Peers(), auth=AuthSettings(bcrypt_cost=4)) as client:
        await change(client.member, add_change(1, learner(1)))
        await enable_authentication(client)
        token = (await client.call("Authenticate", name="root", password="secret")).token
        assert int(token.partition(".")[2]) == client.member.store.applied_index + offset


@pytest.mark.slow
async def test_every_member_accepts_a_simple_token_that_the_leader_has_issued(tmp_path):
    async with stable_group(tmp_path, auth=AuthSettings(bcrypt_cost=4)) as group, trio.open_nursery() as nursery:
        leader = await group.leader()
        await leader.announcer.announce_version("3.6.0")
        await enable_authentication(client := MemberClient(leader, nursery))
        token = (await client.call("Authenticate", name="root", password="secret")).token
        await group.assert_converged()
        call = LocalCall(metadata=CallMetadata(((b"token", token.encode()),)))
        assert [member.access.name_of(call) for member in group.members.values()] == ["root"] * 3


@pytest.mark.plain
async def test_the_leader_holds_the_proposals_of_a_member_until_its_release_is_recorded(tmp_path, monkeypatch):
    async with stable_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        unrecorded, asked = {follower.opened.member_id}, []
        monkeypatch.setattr(EtcdMembers, "must_wait", lambda _, one: asked.append(one) or one in unrecorded)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit, follower, pb.PutRequest(key=b"held"))
            await until(lambda: asked, 10)
            await submit(leader, pb.PutRequest(key=b"later"))
            assert leader.store.get(b"held") is None
            unrecorded.clear()


async def test_a_follower_that_lags_behind_a_log_snapshot_catches_up_from_the_log(tmp_path):
    async with stable_group(tmp_path, snapshot_catch_up_entries=0) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(leader, pb.PutRequest(key=b"a"))
        await group.assert_converged()
        dropped = follower.opened.member_id, MessageType.APPEND
        group.should_deliver = lambda message: (message.to, message.type) != dropped
        for _ in range(3):
            await submit(leader, pb.PutRequest(key=b"a"))
        await leader.compactors.log.take_now()
        group.should_deliver = lambda message: True
        await group.assert_converged()
        assert group.snapshots_sent == 0


@pytest.mark.slow
async def test_one_snapshot_suffices_although_the_log_is_compacted_during_its_transfer(tmp_path):
    async with stable_group(tmp_path, snapshot_catch_up_entries=0) as group:
        leader, follower = await group.leader(), await group.follower()

        async def write_and_compact():
            for _ in range(3):
                await submit(leader, pb.PutRequest(key=b"a"))
            await leader.compactors.log.take_now()

        group.isolate(follower)
        await write_and_compact()
        send, held = group.send_snapshot, []
        group.send_snapshot = lambda *transfer: held.append(transfer)
        group.heal()
        await until(lambda: held)
        await write_and_compact()
        group.send_snapshot = send
        send(*held.pop())
        await group.assert_converged()
        await until(lambda: leader.replica.lowest_match_index == leader.store.applied_index and group.snapshots_sent)
        assert group.snapshots_sent == 1


async def test_only_the_current_leader_times_the_leases(tmp_path):
    async with stable_group(tmp_path) as group:
        former, follower = await group.leader(), await group.follower()
        await until(lambda: former.lessor.is_primary)
        former.replica.transfer_leadership(follower.opened.member_id)
        leader = await group.leader(excluding=former)
        await until(lambda: leader.lessor.is_primary)
        assert not former.lessor.is_primary


@pytest.fixture
def transports(monkeypatch):
    """The peer URLs that each member's transport knows, by member ID."""
    known = {}

    def set_peers(transport, members):
        known[transport] = {member_id: tuple(urls) for member_id, urls in members}

    monkeypatch.setattr(InMemoryPeers, "set_peers", set_peers)
    monkeypatch.setattr(InMemoryPeers, "add_peer", lambda own, one, urls: known.setdefault(own, {}).update({one: urls}))
    monkeypatch.setattr(InMemoryPeers, "remove_peer", lambda own, one: known[own].pop(one))
    return lambda member: known[member.resources.peers]


async def test_the_transport_follows_the_members_through_the_log_and_through_a_snapshot(tmp_path, transports):
    async with stable_group(tmp_path, max_learners=2, snapshot_catch_up_entries=0) as group:
        leader, follower = await group.leader(), await group.follower()
        await change(leader, add_change(1, learner(1)))
        await group.assert_converged()
        voters = {member_id: urls for member_id, urls in transports(leader).items() if member_id != 1}
        assert (len(voters), transports(follower)[1]) == (3, learner(1).peer_urls)

        group.isolate(follower)
        for one in (add_change(2, learner(2)), remove_change(3, 1), update_change(4, learner(2, "moved"))):
            await change(leader, one)
        for member in group.members.values():
            if member is not follower:
                await submit(member, pb.PutRequest(key=b"a"))
                await member.compactors.log.take_now()
        group.heal()
        await group.assert_converged()
        await until(lambda: group.snapshots_sent)
        for member in group.members.values():
            assert (transports(member), member.left.is_set()) == (voters | {2: learner(2, "moved").peer_urls}, False)


async def test_only_the_removed_member_leaves(tmp_path):
    async with stable_group(tmp_path) as group:
        leader = await group.leader()
        await change(leader, remove_change(1, leader.opened.member_id))
        await until(leader.left.is_set, 20)
        assert [member for member in group.members.values() if member.left.is_set()] == [leader]
