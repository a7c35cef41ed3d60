"""When the log is compacted, what remains for followers and for a restart, and in which order that becomes durable."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import wait_all_tasks_blocked

from dualmode import limits
from dualmode.config.settings import CoreSettings
from dualmode.errors import NoSpaceError
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.replica.log_compaction import LogCompactor
from dualmode.raft import ConfState, Entry, EntryType, MemoryStorage, Snapshot, SnapshotMetadata

pytestmark = pytest.mark.plain  # The compiled compactor accepts no fake store.

THREE_VOTERS = ConfState(voters=(1, 2, 3))
OPTIONS = {"snapshot_count": 100, "wal_segments_kept": 5, "snapshot_catch_up_entries": 10}


class Replica:
    """A running compactor. This is also its store and its log writer, and fails if a crash could lose an entry."""

    def __init__(self, nursery, conf_state=THREE_VOTERS, has_space=True, **options):
        self.storage, self.store_guard, self._conf_state = MemoryStorage(), trio.Lock(), conf_state
        self.backend = SimpleNamespace(flush=self._flush)
        self.applied_index = self.written_bytes = 0
        self.is_full = False
        self.free_space = SimpleNamespace(has_space=has_space)
        #: The indexes of the log snapshots in the WAL, and each release as (index, segments to keep).
        self.marks, self.releases = [], []
        #: The applied index that a crash would leave, and the index from which the next start would read the WAL.
        self._flushed_index = self._start_index = 0
        self._rows = {}
        settings = {name: options.pop(name) for name in list(options) if name in CoreSettings.__annotations__}
        applying = SimpleNamespace(
            mark=lambda: LogSnapshot(self.applied_index, 1, conf_state),
            in_batch=lambda write: write(self),
            until_writable=trio.lowlevel.checkpoint,
        )
        self.compactor = LogCompactor(
            CoreSettings(Path(), **OPTIONS | settings),
            self,
            self,
            self.storage,
            LogSnapshot(),
            self.free_space,
            applying,
            run_blocking=self._run_slowly,
            store_guard=self.store_guard,
            **options,
        )
        nursery.start_soon(self.compactor.run)

    def apply(self, count, entry_bytes=1):
        data = bytes(entry_bytes)
        for _ in range(count):
            self.applied_index += 1
            self.written_bytes += entry_bytes
            self.storage.append([Entry(EntryType.NORMAL, 1, self.applied_index, data)])
            self.compactor.note_applied(self.applied_index)
            # A follower that gets the snapshot continues with the entries after it.
            assert self.storage.snapshot().metadata.index >= self.storage.first_index() - 1

    async def apply_and_wait(self, count, entry_bytes=1):
        self.apply(count, entry_bytes)
        with trio.fail_after(60):
            await self.compactor.wait_until_taken()

    def receive_snapshot(self, index):
        self.storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(self._conf_state, index, 1)))

    def install_snapshot(self, index):
        self.applied_index = self._flushed_index = self._start_index = index
        self.marks.append(index)
        (snapshot := LogSnapshot(index, 1, self._conf_state)).write(self)
        self.compactor.replaced(snapshot)

    @property
    def entries_in_memory(self):
        return self.storage.last_index() - self.storage.first_index() + 1

    async def _run_slowly(self, function):
        await trio.sleep(1)
        function()

    def _flush(self):
        if self.is_full:
            raise NoSpaceError("the disk is full")
        self._flushed_index, self._start_index = self.applied_index, LogSnapshot.read(self).index

    def bucket_get(self, bucket, row):
        return self._rows.get((bucket, row))

    def bucket_put(self, bucket, row, value):
        self._rows[bucket, row] = value
        assert LogSnapshot.read(self).index in self.marks

    async def release(self, index, kept):
        assert index <= self._start_index
        self.releases.append((index, kept))

    async def mark_snapshot(self, index, term):
        assert index <= self._flushed_index
        self.marks.append(index)


@pytest.mark.parametrize(("entry_bytes", "count"), [(1, 100), (100, 10), (1000, 1)])
async def test_a_snapshot_is_taken_each_time_that_the_entries_or_bytes_reach_their_limit(
    autojump_clock, nursery, entry_bytes, count
):
    replica = Replica(nursery, snapshot_bytes=1000)
    for _ in range(3 * count):
        await replica.apply_and_wait(1, entry_bytes)
    replica.compactor.shorten()  # There is nothing new.
    await replica.apply_and_wait(0)
    assert replica.marks == [count, 2 * count, 3 * count]
    assert replica.releases == [(0, 5), (count, 5), (2 * count, 5)]
    assert replica.compactor.seconds.total == replica.compactor.sync_seconds.total == 3


@pytest.mark.parametrize(
    ("conf_state", "followed", "first_kept"),
    [
        (THREE_VOTERS, None, 91),
        (THREE_VOTERS, 95, 91),
        (THREE_VOTERS, 50, 51),
        (ConfState(voters=(1,)), None, 101),
        (ConfState(voters=(1, 2)), None, 91),
        (ConfState(voters=(1,), learners=(2,)), None, 91),
        (ConfState(voters=(1,), voters_outgoing=(1, 2)), None, 91),
    ],
)
async def test_a_snapshot_leaves_the_entries_that_followers_need(
    autojump_clock, nursery, conf_state, followed, first_kept
):
    """One follower replicates after `followed`, and one is down. The others are offered to the spilled log first."""
    offered = []

    def spill(index, max_waiting_bytes):
        offered.append((replica.storage.first_index(), index))

    replica = Replica(nursery, conf_state, followed_index=lambda: followed, spill=spill, replicated_index=lambda: 0)
    await replica.apply_and_wait(100)
    assert (replica.storage.first_index(), offered) == (first_kept, [(1, first_kept - 1)])


@pytest.mark.parametrize(("replicated", "first_kept"), [(None, 51), (60, 51), (30, 31), (0, 1)])
async def test_between_snapshots_only_entries_that_every_member_has_are_dropped(
    autojump_clock, nursery, replicated, first_kept
):
    replica = Replica(nursery, replicated_index=lambda: replicated)
    await replica.apply_and_wait(60)
    assert (replica.storage.first_index(), replica.marks) == (first_kept, [])


async def test_a_memory_limit_bounds_the_log_although_a_follower_lags(autojump_clock, nursery):
    replica = Replica(nursery, snapshot_count=10**6, followed_index=lambda: 0, replicated_index=lambda: 0)
    replica.compactor.scale_memory(0.001)
    for _ in range(1000):
        await replica.apply_and_wait(1, 1000)
        assert replica.entries_in_memory * 1000 <= 0.001 * (limits.LOG_SNAPSHOT_BYTES + 64_000_000)
    assert replica.entries_in_memory >= 64


async def test_each_full_disk_delays_the_snapshot_while_memory_stays_bounded(autojump_clock, nursery):
    replica = Replica(nursery, snapshot_bytes=1000, replicated_index=lambda: 0)
    for number in range(3):
        replica.is_full = True
        with capture_logs() as lines:
            for _ in range(50):
                replica.apply(1, 100)
                await trio.sleep(1)
        assert ["full disk" in line["event"] for line in lines] == [True]
        assert (len(replica.marks), len(replica.releases)) == (number, number)
        assert 10 <= replica.entries_in_memory <= 13
        replica.is_full = False
        await replica.apply_and_wait(0)
        assert LogSnapshot.read(replica).index == replica.marks[number]


@pytest.mark.parametrize(
    ("max_wals", "has_space", "kept"), [(5, True, 5), (5, False, 1), (0, True, 1000), (0, False, 1)]
)
async def test_old_segments_are_kept_as_configured_while_there_is_space(
    autojump_clock, nursery, max_wals, has_space, kept
):
    replica = Replica(nursery, wal_segments_kept=max_wals, has_space=has_space)
    await replica.apply_and_wait(100)
    assert {min(count, 1000) for _, count in replica.releases} == {kept}


@pytest.mark.parametrize("is_installed_first", [False, True])
async def test_a_snapshot_from_the_leader_supersedes_a_pending_one(autojump_clock, nursery, is_installed_first):
    replica = Replica(nursery)
    async with replica.store_guard:
        replica.apply(100)
        await wait_all_tasks_blocked()
        replica.receive_snapshot(500)
        if is_installed_first:
            replica.install_snapshot(500)
    await replica.apply_and_wait(0)
    assert LogSnapshot.read(replica).index == (500 if is_installed_first else 0)
    if not is_installed_first:
        replica.install_snapshot(500)
    await replica.apply_and_wait(100)
    assert (LogSnapshot.read(replica).index, replica.releases[-1]) == (600, (500, 5))


@pytest.mark.parametrize("kept", [1, 10])
async def test_a_snapshot_can_be_requested_after_any_entry(autojump_clock, nursery, kept):
    replica = Replica(nursery, snapshot_catch_up_entries=kept)
    for index in range(1, 30):
        replica.apply(1)
        replica.compactor.shorten()
        await replica.apply_and_wait(0)
        assert (LogSnapshot.read(replica).index, replica.entries_in_memory) == (index, min(index, kept))


@pytest.mark.parametrize("new_entries", [0, 1, 100])
async def test_a_full_disk_loses_its_unneeded_segments_without_a_flush(autojump_clock, nursery, new_entries):
    """With 100 entries, the disk fills while a flush is running."""
    replica = Replica(nursery)
    await replica.apply_and_wait(100)
    replica.apply(new_entries)
    await wait_all_tasks_blocked()
    replica.is_full, replica.free_space.has_space = True, False
    replica.compactor.shorten()
    await trio.sleep(2)
    assert (replica.marks, replica.releases[-1]) == ([100], (0, 1))
