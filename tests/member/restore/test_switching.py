"""The moments around a switch, on a member without listeners."""

import hashlib
import io
import re
import shutil
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest
import trio

from dualmode.api import dualmodepb, etcdserverpb
from dualmode.backups.format.folded_snapshots import row_name
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.store_switch import StoreSwitch
from dualmode.member.replica.replica import Replica
from dualmode.member.restore import staging
from dualmode.member.restore.upload import Upload
from dualmode.member.snapshots import receiver
from dualmode.member.state import restores
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.doubts import Doubts
from dualmode.peer.member import Member
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.store import Store
from tests.harness.waiting import until
from tests.member.cluster.group import running_group
from tests.member.harness import running_member, submit
from tests.member.restore.commands import compressed_unchanged
from tests.member.restore.stores import Request, stage


@asynccontextmanager
async def staged_member(directory, **options):
    """Provide a member that has staged a store with the key `a`, and the entry that switches to it."""
    async with running_member(directory, **options) as member:
        yield member, await stage(member)


async def test_a_member_is_not_ready_to_switch_during_a_defragmentation(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        async with member.resources.store_guard:
            progress = await member.restoring.staging.step(switch)
        assert (progress.is_staged, progress.is_transient) == (False, True)
        assert "defragmenting" in progress.error
        assert (await member.restoring.staging.step(switch)).is_staged


@pytest.mark.slow
async def test_a_restore_whose_client_has_gone_is_cancelled(tmp_path, monkeypatch):
    async with staged_member(tmp_path) as (member, switch):
        monkeypatch.setattr(staging, "ABANDONED_SECONDS", 0)
        await until(lambda: not store_directories.restore_ids(tmp_path / "member"))
        with pytest.raises(restores.ENDED):
            await submit(member, switch)


async def test_the_replaced_store_is_complete_at_the_commit_point(tmp_path, monkeypatch):
    take = store_directories.take

    def copy_and_take(*arguments):
        shutil.copytree(tmp_path / "member" / "store", tmp_path / "after a kill")
        return take(*arguments)

    async with staged_member(tmp_path) as (member, switch):
        await submit(member, etcdserverpb.PutRequest(key=b"last"))
        monkeypatch.setattr(store_directories, "take", copy_and_take)
        await submit(member, switch)
        assert member.store.compacted == member.store.revision > 3, "a watch that waits for revision 3 fails"
    with closing(Backend.open(tmp_path / "after a kill")) as backend:
        assert Store(backend).get(b"last")


async def test_a_switch_that_is_repeated_after_a_failure_gives_the_same_store(tmp_path, monkeypatch):
    run, found = StoreSwitch.run, []

    def run_twice(switch):
        with patch.object(store_directories, "take", side_effect=OSError), pytest.raises(OSError, match=r"^$"):
            run(switch)
        return run(switch)

    for name, function in (("once", run), ("twice", run_twice)):
        monkeypatch.setattr(StoreSwitch, "run", function)
        async with staged_member(tmp_path / name) as (member, switch):
            await submit(member, etcdserverpb.AuthUserAddRequest(name="app", options={"no_password": True}))
            await submit(member, etcdserverpb.LeaseGrantRequest(ID=7, TTL=600))
            await submit(member, etcdserverpb.PutRequest(key=b"lock", lease=7))
            switch.keeps_accounts = switch.keeps_leases = True
            await submit(member, switch)
            store, accounts = member.store, member.state.accounts
            await until(lambda store=store: store.state.compaction_finished == store.revision)
            found.append((store.revision, accounts.revision, store.state.record_count, store.digest.value))
            assert (store.leases.keys_of(7), [user.name for user in accounts.users()]) == ([b"lock"], [b"app"])
    assert found[0] == found[1]


@pytest.mark.slow
async def test_a_lease_that_expires_during_the_switch_does_not_end_the_restored_one(tmp_path):
    async with staged_member(tmp_path, heartbeat_seconds=0.01, election_seconds=0.05) as (member, switch):
        await submit(member, etcdserverpb.LeaseGrantRequest(ID=7, TTL=1))
        async with trio.open_nursery() as nursery, member.resources.store_guard:
            nursery.start_soon(submit, member, switch)
            await until(lambda: member.replica.applying.due_switch)
            last_index = member.replica.node.last_index
            await trio.sleep(2)  # Nothing may happen.
            assert member.replica.node.last_index == last_index


async def test_a_switch_keeps_the_members_and_records_what_it_has_done(tmp_path):
    copied = {"backup_revision": 2, "command_digest": b"digest", "least_term": 50, "unix_seconds": 1234}
    async with staged_member(tmp_path) as (member, switch):
        for _ in range(2):
            await submit(member, etcdserverpb.PutRequest(key=b"last"))
        switch.MergeFrom(Request(least_revision=1000, **copied))
        await submit(member, switch)
        assert restores.completed(member.store) == dualmodepb.CompletedRestore(
            id=switch.id, sha256=switch.sha256, revision=1000, replaced_revision=3, **copied
        )
        assert [one.id for one in member.state.membership.members()] == [member.opened.member_id]
        assert not restores.begun(member.store).id, "the same entry cannot switch again"
        assert [one.revision for one in store_directories.replaced(tmp_path / "member")] == [3]
        assert member.state.accounts.revision > 1000, "no token of a lost cluster is valid"
        assert Doubts(member.store).has_dependent_entry, "a member that joins cannot replay the switch"
        await until(lambda: member.replica.node.term >= 50)


async def test_a_switch_without_its_store_fails_instead_of_starting_empty(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        store_directories.drop_staged(tmp_path / "member", switch.id)
        with pytest.raises(StorageError, match="the store that entry 99 restores is missing"):
            StoreSwitch(member.store, switch, 99, 2).run()


async def test_no_alarm_stays_in_force(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        for alarm in ("NOSPACE", "CORRUPT"):
            await submit(member, etcdserverpb.AlarmRequest(action="ACTIVATE", memberID=1, alarm=alarm))
        await submit(member, switch)
        assert member.state.alarms.types == member.state.alarms.in_force == set()


@pytest.mark.parametrize(
    "buckets",
    [
        {b"auth": [(b"authRevision", b"\xff" * 8)]},
        {b"authUsers": [(b"root", b"\x0a\x44root")]},
        {b"authRoles": [(b"app", b"\x0a\x44app")]},
        {b"auth": [(b"authEnabled", b"\x01")]},
        {b"lease": [(bytes(8), b"\x08")]},
        {b"key": [(row_name(1 << 62), b"")]},
        {b"key": [(row_name(number), keyvalue.encode(b"a", 2, number, number - 1, b"", 0)) for number in (2, 3)]},
    ],
    ids=["auth revision", "user", "role", "no root", "lease", "revision", "history"],
)
async def test_damage_that_would_stop_all_members_after_the_switch_prevents_it(tmp_path, buckets):
    writer = Writer(file := io.BytesIO())
    for name, rows in sorted(({b"key": [], b"meta": []} | buckets).items()):
        with writer.bucket(name) as bucket:
            bucket.put_all(rows)
    writer.finish()
    data = compressed_unchanged(file.getvalue())
    upload = Upload(tmp_path, Request(id=1, size=len(data), sha256=hashlib.sha256(data).digest()))
    upload.append(0, data)
    upload.load("auto", 1 << 30, lambda size_bytes: None)
    assert upload.error.startswith("cannot load the state")
    assert not re.search("hash|compressed", upload.error)
    assert not store_directories.restore_ids(tmp_path)


async def test_the_replaced_store_is_found_as_soon_as_the_switch_is_acknowledged(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        await submit(member, switch)
        await member.restoring.replaced.discard()
        assert not store_directories.replaced(tmp_path / "member")


async def test_a_discarded_store_is_deleted_before_the_response(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        await submit(member, etcdserverpb.PutRequest(key=b"last"))
        await submit(member, switch)
        assert await member.restoring.replaced.discard() == 2
        assert not (tmp_path / "member" / "store").exists()
        assert await member.restoring.replaced.discard() == 0


async def test_a_store_that_is_discarded_during_a_download_stays_readable_but_no_restart_keeps_it(tmp_path):
    async with staged_member(tmp_path) as (member, switch):
        await submit(member, etcdserverpb.PutRequest(key=b"last"))
        await submit(member, switch)
        async with member.restoring.replaced.opened(2) as backend:
            await member.restoring.replaced.discard()
            assert (tmp_path / "member" / "store").exists()
            assert Store(backend).get(b"last")
            assert not store_directories.replaced(tmp_path / "member")


async def test_a_switch_keeps_learners_removed_members_and_the_cluster_version(tmp_path):
    learner = Member(5, ("http://learner:2380",), "learner", ("http://learner:2379",), is_learner=True)

    def change(store):
        membership.put(learner)
        membership.note_removed(6)
        membership.set_cluster_version("3.5.0")

    async with staged_member(tmp_path) as (member, switch):
        membership = member.state.membership
        member.replica.applying.in_batch(change)
        before = membership.members(), LogSnapshot.read(member.store)
        switch.staged_members.append(5)
        await submit(member, switch)
        stored = Membership(member.store)
        assert (stored.members(), LogSnapshot.read(member.store)) == before
        assert (stored.get(5), stored.is_removed(6), stored.cluster_version) == (learner, True, "3.5.0")


@pytest.mark.slow
async def test_a_leader_that_cannot_switch_hands_over_and_leases_are_renewed(tmp_path):
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        await submit(leader, etcdserverpb.LeaseGrantRequest(ID=7, TTL=600))
        others = [one for one in group.members.values() if one is not leader]
        switch = await stage(leader, *others, keeps_leases=True)
        async with leader.resources.store_guard:
            await submit(others[0], switch)
            await until(lambda: any(one.lessor.is_primary for one in others), timeout_seconds=30)
            successor = next(one for one in others if one.lessor.is_primary)
            assert await successor.services.lease.renew_as_leader([7]) == [600]
        await group.assert_converged()


async def test_a_switch_on_a_full_disk_waits_for_space(tmp_path, monkeypatch):
    flush, failures = Backend.flush, [NoSpaceError("cannot flush the store")] * 2

    def flush_once_there_is_space(backend):
        if failures:
            raise failures.pop()
        flush(backend)

    monkeypatch.setattr(receiver, "SNAPSHOT_FULL_RETRY_SECONDS", 0)
    async with staged_member(tmp_path) as (member, switch):
        monkeypatch.setattr(Backend, "flush", flush_once_there_is_space)
        await submit(member, switch)
        assert (failures, member.store.keys(b"\0", b"\0")) == ([], [b"a"])


async def test_a_switch_with_leases_leaves_neither_its_notes_nor_an_open_view(tmp_path):
    async with running_member(tmp_path) as member:
        await submit(member, etcdserverpb.LeaseGrantRequest(ID=7, TTL=600))
        await submit(member, etcdserverpb.PutRequest(key=b"lock", lease=7))
        await submit(member, await stage(member, keeps_leases=True))
        assert not member.store.bucket_rows(b"displaced")
        await member.restoring.replaced.discard()
        assert not (tmp_path / "member" / "store").exists()


async def test_a_log_snapshot_that_is_recorded_during_the_switch_reaches_the_new_store(tmp_path, monkeypatch):
    """The log is released up to that snapshot, so a start would not find an earlier one."""
    run = StoreSwitch.run
    async with staged_member(tmp_path) as (member, switch):
        later = replace(LogSnapshot.read(member.store), index=member.store.applied_index, term=2)

        def record_and_run(store_switch):
            trio.from_thread.run_sync(member.replica.applying.in_batch, later.write)
            return run(store_switch)

        monkeypatch.setattr(StoreSwitch, "run", record_and_run)
        await submit(member, switch)
        assert LogSnapshot.read(member.store) == later


@pytest.mark.parametrize("holder", ["a flush", "the installation of a snapshot"])
async def test_a_switch_waits_for_other_work_on_the_store(tmp_path, holder):
    async with staged_member(tmp_path) as (member, switch):
        lock = member.resources.store_guard if holder == "a flush" else member.snapshots.receiver.replacing
        async with trio.open_nursery() as nursery, lock:
            nursery.start_soon(submit, member, switch)
            await until(lambda: lock.statistics().tasks_waiting or restores.completed(member.store).id)
            assert not member.store.get(b"a")
        assert member.store.get(b"a")


@pytest.mark.slow
async def test_a_member_does_not_switch_again_after_a_snapshot_that_includes_the_switch(tmp_path):
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=2) as group:
        leader, slow = await group.leader(), await group.follower()
        switch = await stage(leader, *(one for one in group.members.values() if one is not leader))
        async with slow.restoring.staging.switching(switch):  # This holds up its switch, but not a snapshot.
            await submit(leader, switch)
            await until(lambda: slow.replica.applying.due_switch)
            group.isolate(slow)
            for number in range(40):
                await submit(leader, etcdserverpb.PutRequest(key=b"later%d" % number))
            await until(lambda: leader.opened.raft_storage.first_index() > slow.replica.node.last_index + 1)
            group.heal()
            await until(lambda: slow.store.get(b"later0"), timeout_seconds=30)
        async with slow.restoring.staging.switching(switch):  # The lock is fair, so its switch has had its turn.
            assert slow.store.get(b"later0")
        await submit(slow, etcdserverpb.PutRequest(key=b"last"))
        await group.assert_converged()


async def test_a_later_leader_raises_the_term_if_the_one_at_the_switch_has_not(tmp_path):
    with patch.object(Replica, "raise_term", AsyncMock()):
        async with staged_member(tmp_path) as (member, switch):
            switch.least_term = 50
            await submit(member, switch)
    async with running_member(tmp_path) as member:
        await until(lambda: member.replica.node.term >= 50)
