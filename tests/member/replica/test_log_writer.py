"""Closing the log writer while a write is incomplete."""

from __future__ import annotations

import contextlib
from pathlib import Path

import trio

from dualmode.member.replica.disk_sync import DiskSync
from dualmode.member.replica.log_writer import LogWriter
from dualmode.raft import Entry, EntryType, HardState, MemoryStorage, Ready
from dualmode.storage.wal import WriteAheadLog
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.scan import Damage


async def test_a_writer_stopped_early_does_not_commit_unwritten_entries(tmp_path: Path) -> None:
    wal = WriteAheadLog.create(tmp_path / "wal", b"metadata", 10_000)
    disk_sync = DiskSync(lambda _: None)
    writer = LogWriter(wal, MemoryStorage(), disk_sync, fsync=True)
    await writer.write(Ready(entries=[Entry(term=1, index=1)], hard_state=HardState(1, 0, 0), must_sync=True))
    async with writer._lock:
        with trio.move_on_after(0):
            await writer.write(Ready(entries=[Entry(term=1, index=2)], hard_state=HardState(1, 0, 2), must_sync=True))
    writer.close()
    wal.close()
    disk_sync.close()
    wal, recovered = WriteAheadLog.open(tmp_path / "wal")
    wal.close()
    assert [entry.index for entry in recovered.entries] == [1]
    assert recovered.hard_state == (1, 0, 0)


async def test_a_membership_change_is_committed_in_the_log_before_it_is_applied(tmp_path: Path) -> None:
    """Other commit indexes are written with the next batch."""
    wal = WriteAheadLog.create(tmp_path / "wal", b"metadata", 10_000)
    disk_sync = DiskSync(lambda _: None)
    writer = LogWriter(wal, MemoryStorage(), disk_sync, fsync=True)
    entries = [Entry(term=1, index=1), Entry(EntryType.CONF_CHANGE, term=1, index=2), Entry(term=1, index=3)]
    await writer.write(Ready(entries=entries, hard_state=HardState(1, 0, 0), must_sync=True))
    found = []
    for commit in (1, 2, 3):
        ready = Ready(hard_state=HardState(1, 0, commit))
        settles = writer.settles_change(ready)
        await writer.write(ready)
        found.append((settles, committed(tmp_path / "wal")))
    assert found == [(False, 0), (True, 2), (False, 2)]
    wal.close()
    disk_sync.close()


def committed(directory: Path) -> int:
    """Return the commit index that a restart would read."""
    replay = Replay()
    for segment in sorted(directory.glob("*.wal")):
        with contextlib.suppress(Damage):  # zeros follow
            replay.take(segment.read_bytes())
    assert replay.hard_state is not None
    return replay.hard_state[2]
