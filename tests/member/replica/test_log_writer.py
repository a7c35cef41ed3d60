"""What the log writer leaves in the log."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from dualmode.errors import StorageError
from dualmode.member.replica.log_writer import LogWrite, LogWriter
from dualmode.raft import ConfState, Entry, EntryType, HardState, MemoryStorage, Ready, Snapshot, SnapshotMetadata
from dualmode.storage.wal import WriteAheadLog
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.scan import Damage
from tests.member.threadless_disk import ThreadlessDiskSync
from tests.storage.wal.disk import FaultyDisk, io_error, no_space_error


class SlowDisk(ThreadlessDiskSync):
    """A disk whose operations wait while the test holds `gate`."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = trio.Lock()
        self.files = FaultyDisk()

    async def perform(self, function: Callable[[], object], is_sync: bool) -> None:
        async with self.gate:
            function()


@contextlib.asynccontextmanager
async def running_writer(directory: Path, disk: SlowDisk | None = None):
    disk = disk or SlowDisk()
    WriteAheadLog.create(directory, b"metadata", 10_000).close()
    wal, _ = WriteAheadLog.open(directory, segment_bytes=10_000, disk=disk.files.calls)
    writer = LogWriter(wal, MemoryStorage(), disk, fsync=True)
    with contextlib.closing(wal):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(writer.run, lambda: None)
            yield writer
            nursery.cancel_scope.cancel()


def write_of(term: int, indexes: list[int], commit: int) -> LogWrite:
    return LogWrite([Entry(term=term, index=index) for index in indexes], HardState(term, 0, commit), bool(indexes), [])


def recovered(directory: Path):
    wal, found = WriteAheadLog.open(directory)
    wal.close()
    return [(entry.index, entry.term) for entry in found.entries], found.hard_state


async def test_a_writer_stopped_early_does_not_commit_unwritten_entries(tmp_path: Path, nursery) -> None:
    """`write_of` takes (term, entry indexes, commit index). The term 2 writes wait behind a blocked operation.

    `recovered` returns the entries as (index, term), and the hard state as (term, vote, commit).
    """
    async with running_writer(tmp_path / "wal", disk := SlowDisk()) as writer:
        writer.submit(write_of(1, [1, 2], 0))
        writer.submit(write_of(1, [], 1))
        await writer.drain()
        await disk.gate.acquire()
        nursery.start_soon(writer.release, 0, 1)
        await trio.testing.wait_all_tasks_blocked()
        writer.submit(write_of(2, [2], 1))
        writer.submit(write_of(2, [], 2))
        await trio.testing.wait_all_tasks_blocked()
    assert recovered(tmp_path / "wal") == ([(1, 1), (2, 1)], (1, 0, 1))


async def test_a_writer_stopped_during_a_snapshot_does_not_write_an_older_hard_state(tmp_path: Path) -> None:
    """The writer is canceled just after the snapshot's hard state (term 2, vote 0, commit 9) reaches the WAL.

    `write_of` takes (term, entry indexes, commit index); the earlier commit index 1 must not be written after it.
    """

    class StoppingDisk(SlowDisk):
        async def perform(self, function: Callable[[], object], is_sync: bool) -> None:
            function()
            if committed(tmp_path / "wal") == 9:
                scope.cancel()

    with trio.CancelScope() as scope:
        async with running_writer(tmp_path / "wal", StoppingDisk()) as writer:
            writer.submit(write_of(1, [1, 2], 0))
            writer.submit(write_of(1, [], 1))
            await writer.drain()
            await writer.install(
                Ready(hard_state=HardState(2, 0, 9)), Snapshot(b"", SnapshotMetadata(ConfState(), 9, 2))
            )
    assert recovered(tmp_path / "wal")[1] == (2, 0, 9)


@pytest.mark.parametrize(
    ("first_replaced", "terms"), [(2, [1, 2]), (3, [1, 1, 2]), (4, [1, 1, 1, 2]), (5, [1, 1, 1, 1, 2])]
)
async def test_a_later_queued_write_replaces_the_conflicting_entries_of_an_earlier_one(
    tmp_path: Path, first_replaced: int, terms: list[int]
) -> None:
    """`write_of` takes (term, entry indexes, commit index). Two writes queue up during the sync of the first.

    `recovered` returns the entries as (index, term), and the hard state as (term, vote, commit).
    """
    async with running_writer(tmp_path / "wal") as writer:
        writer.submit(write_of(1, [1, 2], 0))
        writer.submit(write_of(1, [3, 4], 1))
        writer.submit(write_of(2, [first_replaced], first_replaced))
        await writer.drain()
        assert len(writer.written) == 2
    assert recovered(tmp_path / "wal") == (list(enumerate(terms, 1)), (2, 0, first_replaced))


async def test_a_new_commit_index_is_written_immediately_only_if_it_commits_a_membership_change(tmp_path: Path) -> None:
    """Entry 2 is the membership change. For each commit index, `found` has (must be synced, commit index on disk)."""
    entries = [Entry(term=1, index=1), Entry(EntryType.CONF_CHANGE, term=1, index=2), Entry(term=1, index=3)]
    found = []
    async with running_writer(tmp_path / "wal") as writer:
        for commit in range(4):
            ready = Ready(entries=[] if commit else entries, hard_state=HardState(1, 0, commit))
            settles = writer.settles_change(ready)
            writer.submit(LogWrite(ready.entries, ready.hard_state, settles or not commit, []))
            await writer.drain()
            found.append((settles, committed(tmp_path / "wal")))
    assert found == [(False, 0), (False, 0), (True, 2), (False, 2)]


async def test_a_sync_that_fails_in_the_thread_completes_no_write(tmp_path: Path) -> None:
    with pytest.RaisesGroup(StorageError, flatten_subgroups=True):
        async with running_writer(tmp_path / "wal", disk := SlowDisk()) as writer:
            disk.files.faults["sync"] = io_error
            writer.submit(write_of(1, [1], 0))
            writer.submit(write_of(1, [], 1))
            await writer.drain()
    assert writer.written == []


@pytest.mark.parametrize("call", ["write", "sync"])
async def test_segments_can_be_released_while_a_write_waits_for_space(
    tmp_path: Path, call: str, autojump_clock
) -> None:
    async with running_writer(tmp_path / "wal", disk := SlowDisk()) as writer:
        disk.files.faults[call] = no_space_error
        writer.submit(write_of(1, [1], 0))
        writer.submit(write_of(1, [2], 0))
        await trio.sleep(3)
        with trio.fail_after(3):
            await writer.release(0, 1)
        assert (writer.is_disk_full, writer.written) == (True, [])
        disk.files.faults.clear()
        await writer.drain()
        assert not writer.is_disk_full
    assert recovered(tmp_path / "wal") == ([(1, 1), (2, 1)], (1, 0, 0))


def committed(directory: Path) -> int:
    """Return the commit index that a restart would read."""
    replay = Replay()
    for segment in sorted(directory.glob("*.wal")):
        with contextlib.suppress(Damage):  # zeros follow
            replay.take(segment.read_bytes())
    assert replay.hard_state is not None
    return replay.hard_state[2]
