"""Raft log compaction, triggered by the number of entries and by their size."""

from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.replica.environment import Environment
from dualmode.member.replica.log_compaction import index_before_tail
from dualmode.member.server import MemberServer
from dualmode.raft import Entry, EntryType
from tests.member.cluster.group import running_group
from tests.member.harness import FakeFreeSpace, running_member, submit


async def put(member: MemberServer, count: int, value_bytes: int) -> None:
    """Put `count` keys, wait for the compaction that they trigger, and put one more.

    On a slow disk all puts may arrive during a log snapshot, so only the next entry finds the log too long.
    """
    for number in range(count):
        await submit(member, pb.PutRequest(key=b"%d" % number, value=b"v" * value_bytes))
    with trio.fail_after(20):
        await member.compactors.log.wait_until_taken()
        await submit(member, pb.PutRequest(key=b"0", value=b"v" * value_bytes))
        await member.compactors.log.wait_until_taken()


def entries_in_memory(member: MemberServer) -> int:
    storage = member.opened.raft_storage
    return storage.last_index() - storage.first_index() + 1


@pytest.mark.slow
async def test_large_entries_trigger_compaction_by_size(tmp_path: Path) -> None:
    """`put` writes 50 values of 10,000 bytes. `newest` is the snapshot up to which the Raft log was compacted."""
    async with running_member(tmp_path, snapshot_bytes=100_000) as member:
        await put(member, 50, 10_000)
        assert member.compactors.log.newest.index > 30
        assert entries_in_memory(member) < 20
    async with running_member(tmp_path) as member:
        assert member.opened.store.count(b"\0", b"\0") == 50


async def test_the_log_in_memory_is_bounded_while_the_store_is_being_rewritten(tmp_path: Path) -> None:
    """A defragmentation holds `store_guard`, and so delays the log snapshot, for a time that grows with the store."""
    async with running_member(tmp_path, snapshot_bytes=50_000) as member:
        async with member.resources.store_guard:
            for number in range(30):
                await submit(member, pb.PutRequest(key=b"%d" % number, value=bytes(10_000)))
            assert entries_in_memory(member) < 5
            assert member.compactors.log.newest.index == 0
        await member.compactors.log.wait_until_taken()
        assert member.compactors.log.newest.index > 0
    async with running_member(tmp_path) as member:
        assert member.store.count(b"\0", b"\0") == 30


async def test_small_entries_trigger_compaction_by_count(tmp_path: Path) -> None:
    """`put` writes 50 values of 1 byte. `newest` is the snapshot up to which the Raft log was compacted."""
    async with running_member(tmp_path, snapshot_count=20) as member:
        await put(member, 50, 1)
        assert member.compactors.log.newest.index >= 40
        assert entries_in_memory(member) < 20


@pytest.mark.slow
async def test_a_nearly_full_disk_retains_only_the_wal_needed_for_startup(tmp_path: Path) -> None:
    """`shorten` requests a Raft log compaction, which normally keeps some old WAL files."""
    disk_space = FakeFreeSpace()
    async with running_member(tmp_path, segment_bytes=1 << 14, environment=Environment(statvfs=disk_space)) as member:
        for _ in range(2):
            await put(member, 50, 1000)
            member.compactors.log.shorten()
            await member.compactors.log.wait_until_taken()
        wal = tmp_path / "member" / "wal"
        before = len(list(wal.glob("*.wal")))
        disk_space.is_full = True
        member.replica.free_space.check()
        await submit(member, pb.DeleteRangeRequest(key=b"1"))
        member.compactors.log.shorten()
        await member.compactors.log.wait_until_taken()
        assert len(list(wal.glob("*.wal"))) < min(before, 3)
    async with running_member(tmp_path) as member:
        assert member.store.get(b"49") is not None


async def test_at_the_reserve_the_log_is_deleted_at_once_and_then_kept_short(tmp_path: Path) -> None:
    """Such a member may still store others' writes. Its log must not take the space of the flush that would free it."""
    disk_space, wal = FakeFreeSpace(), tmp_path / "member" / "wal"
    options = {"segment_bytes": 1 << 14, "snapshot_bytes": 100_000, "environment": Environment(statvfs=disk_space)}
    async with running_member(tmp_path, **options) as member:
        await put(member, 90, 1000)
        assert (member.compactors.log.newest.index, len(list(wal.glob("*.wal"))) > 5) == (0, True)
        disk_space.is_full = True
        member.replica.check_space()
        await member.compactors.log.wait_until_taken()
        assert len(list(wal.glob("*.wal"))) == 1
        for _ in range(80):
            await submit(member, pb.DeleteRangeRequest(key=bytes(1000)))
            await member.compactors.log.wait_until_taken()
            assert len(list(wal.glob("*.wal"))) <= 3
    async with running_member(tmp_path) as member:
        assert member.store.get(b"89") is not None


async def test_the_log_is_not_compacted_below_both_thresholds(tmp_path: Path) -> None:
    """50 values of 1 byte reach neither the default entry count nor the default size for a Raft snapshot."""
    async with running_member(tmp_path) as member:
        await put(member, 50, 1)
        assert member.compactors.log.newest.index == 0


@pytest.mark.parametrize(
    ("budget_bytes", "last"), [(0, 14), (9, 14), (10, 13), (25, 12), (30, 11), (49, 10), (50, 9), (1000, 9)]
)
def test_the_newest_entries_within_the_budget_are_retained_for_followers(budget_bytes: int, last: int) -> None:
    """Entries 10 to 14 have 10 bytes each, and `last` is the last index that may be discarded."""
    entries = [Entry(EntryType.NORMAL, 1, index, b"d" * 10) for index in range(10, 15)]
    assert index_before_tail(entries, budget_bytes) == last


@pytest.mark.slow
async def test_entries_that_every_member_has_are_dropped_from_memory(tmp_path: Path) -> None:
    """Only about the 10 catch-up entries remain of the 40 puts, although no Raft snapshot has been taken."""
    async with running_group(tmp_path, snapshot_catch_up_entries=10) as group:
        await put(await group.leader(), 40, 1)
        await group.assert_converged()
        await put(await group.leader(), 1, 1)
        assert all(10 <= entries_in_memory(member) < 20 for member in group.members.values())
        assert all(member.compactors.log.newest.index == 0 for member in group.members.values())


@pytest.mark.slow
async def test_a_leader_keeps_the_entries_that_a_stopped_member_lacks(tmp_path: Path) -> None:
    async with running_group(tmp_path, snapshot_catch_up_entries=10, election_seconds=1) as group:
        leader, name = await group.leader(), group.name_of(await group.follower())
        await put(leader, 1, 1)
        await group.stop(name)
        await put(leader, 40, 1)
        assert entries_in_memory(leader) > 40


@pytest.mark.slow
async def test_a_new_leader_sends_a_snapshot_for_entries_that_it_has_dropped(tmp_path: Path) -> None:
    async with running_group(tmp_path, snapshot_catch_up_entries=10) as group:
        leader, name = await group.leader(), group.name_of(await group.follower())
        await group.stop(name)
        await put(leader, 40, 1)
        await group.assert_converged()
        await group.stop(group.name_of(leader))
        await group.start(name)
        await group.assert_converged()
        assert group.snapshots_sent
        assert group.members[name].store.count(b"\0", b"\0") == 40
