"""The logs that the simulation lets a member recover after a failed sync or an interrupted snapshot."""

from __future__ import annotations

import errno
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from dualmode.errors import NoSpaceError
from dualmode.raft import ConfState, Entry, HardState, MemoryStorage, Snapshot, SnapshotMetadata
from dualmode.storage.wal import WriteAheadLog
from dualmode.storage.wal.disk_calls import KERNEL
from tests.campaigns.sim.durability import SyncedLog
from tests.campaigns.sim.trace import Violation

#: The simulation replaces methods of the write-ahead log, which compiled code does not allow.
pytestmark = pytest.mark.plain

TERM = 2
OLD_END = 3
SNAPSHOT_INDEX = 24


def log_ending_at(index: int) -> MemoryStorage:
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(), index, TERM)))
    storage.set_hard_state(HardState(TERM, 0, index))
    return storage


def stopped_during_installation(directory: Path, is_committed: bool) -> SyncedLog:
    """Record a snapshot from the leader, commit it if `is_committed`, and close the log, which syncs it."""
    process = Mock()
    receiver = process.member.snapshots.receiver
    with closing(WriteAheadLog.create(directory, b"metadata", 10_000)) as wal:
        process.opened.wal, process.opened.raft_storage, receiver.is_installing = wal, MemoryStorage(), False
        synced_log = SyncedLog(process)
        wal.append([Entry(term=TERM, index=index) for index in range(1, OLD_END + 1)], HardState(TERM, 0, OLD_END))
        wal.sync()
        receiver.is_installing = True
        wal.save_snapshot(SNAPSHOT_INDEX, TERM, b"")
        if is_committed:
            wal.append([], HardState(TERM, 0, SNAPSHOT_INDEX))
        receiver.is_installing = False
    return synced_log


def test_a_snapshot_that_was_never_committed_leaves_all_of_the_old_log(tmp_path: Path) -> None:
    synced_log = stopped_during_installation(tmp_path / "wal", is_committed=False)
    synced_log.check_recovered("m0", log_ending_at(OLD_END))
    with pytest.raises(Violation, match="recovers a log that ends with"):
        synced_log.check_recovered("m0", log_ending_at(OLD_END - 1))


def test_an_entry_may_be_recovered_if_its_append_first_repeated_a_failed_sync(tmp_path: Path) -> None:
    process = Mock()
    with closing(WriteAheadLog.create(tmp_path / "wal", b"metadata", 10_000)) as wal:
        process.opened.wal, process.opened.raft_storage = wal, MemoryStorage()
        synced_log = SyncedLog(process)
        wal.append([Entry(term=TERM, index=1)], HardState(TERM, 0, 1))
        with patch.object(KERNEL, "sync", side_effect=OSError(errno.ENOSPC, "full")), pytest.raises(NoSpaceError):
            wal.sync()
        wal.append([Entry(term=TERM, index=2)])
        synced_log.check_recovered("m0", log_ending_at(2))


def test_the_loss_of_a_committed_snapshot_is_detected(tmp_path: Path) -> None:
    synced_log = stopped_during_installation(tmp_path / "wal", is_committed=True)
    synced_log.check_recovered("m0", log_ending_at(SNAPSHOT_INDEX))
    with pytest.raises(Violation, match="recovers a log that ends with"):
        synced_log.check_recovered("m0", log_ending_at(OLD_END))
