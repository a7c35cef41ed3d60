"""Appending, syncing, rotating, releasing and locking the log, also when the disk fails."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from dualmode.errors import NoSpaceError, StorageError
from dualmode.storage.wal import LogEntry, WriteAheadLog, read_snapshots
from dualmode.storage.wal.records import SNAPSHOT, encode_snapshot
from dualmode.storage.wal.sync_mark import SYNC_MARK_NAME
from tests.storage.wal.disk import FaultyDisk, io_error, no_space_error

SEGMENT_BYTES = 4096
METADATA = b"\x08\x01\x10\x02"


def entries(first: int, last: int, term: int = 1) -> list[LogEntry]:
    """Return entries with the indexes `first` to `last`, inclusive."""
    return [LogEntry(0, term, index, b"entry %d" % index) for index in range(first, last + 1)]


def create(directory: Path) -> WriteAheadLog:
    return WriteAheadLog.create(directory, METADATA, SEGMENT_BYTES)


def reopen(directory: Path, index: int = 0, term: int = 0) -> tuple[list[LogEntry], tuple[int, int, int] | None]:
    """Read the log after the snapshot at `index`, and return its entries and hard state."""
    log, recovered = WriteAheadLog.open(directory, index, term, SEGMENT_BYTES)
    log.close()
    assert recovered.metadata == METADATA
    return recovered.entries, recovered.hard_state


def test_a_new_log_is_empty_and_readable_only_by_its_owner(tmp_path: Path) -> None:
    create(tmp_path / "wal").close()
    assert reopen(tmp_path / "wal") == ([], None)
    assert os.listdir(tmp_path) == ["wal"]
    (path,) = (tmp_path / "wal").glob("*.wal")
    assert path.name == "0000000000000000-0000000000000000.wal"
    assert path.stat().st_mode & 0o777 == 0o600
    assert path.stat().st_size == SEGMENT_BYTES
    with pytest.raises(StorageError, match="already"):
        create(tmp_path / "wal")


def test_a_log_left_incomplete_by_a_crash_is_recreated(tmp_path: Path) -> None:
    (tmp_path / "wal.tmp").mkdir()
    (tmp_path / "wal.tmp" / "0000000000000000-0000000000000000.wal").write_bytes(b"half")
    (tmp_path / "wal").mkdir()
    create(tmp_path / "wal").close()
    assert reopen(tmp_path / "wal") == ([], None)


def test_zeros_in_entries_are_not_mistaken_for_preallocated_space(tmp_path: Path) -> None:
    log = WriteAheadLog.create(tmp_path / "wal", METADATA, 1 << 20)
    written = [LogEntry(0, 1, 1, bytes(300_000)), LogEntry(0, 1, 2, b"x"), LogEntry(0, 1, 3, bytes(300_000))]
    log.append(written, None)
    log.close()
    assert reopen(tmp_path / "wal") == (written, None)


def test_opening_a_log_restores_its_preallocation(tmp_path: Path) -> None:
    WriteAheadLog.create(tmp_path / "wal", METADATA, segment_bytes=0).close()
    (path,) = (tmp_path / "wal").glob("*.wal")
    assert path.stat().st_size < SEGMENT_BYTES
    assert reopen(tmp_path / "wal") == ([], None)
    assert path.stat().st_size == SEGMENT_BYTES


@pytest.mark.parametrize("missing", ["nothing", "empty"])
def test_a_missing_log_is_an_error(tmp_path: Path, missing: str) -> None:
    (tmp_path / "empty").mkdir()
    with pytest.raises(StorageError, match="no write-ahead log"):
        WriteAheadLog.open(tmp_path / missing)


def test_append_returns_whether_a_sync_is_needed(tmp_path: Path) -> None:
    """The hard state is (term, vote, commit). New entries or a new term need a sync; a new commit index does not."""
    log = create(tmp_path / "wal")
    assert log.append([], (0, 0, 0)) is False
    assert log.append([], (1, 9, 0)) is True
    assert log.append([], (1, 9, 0)) is False
    assert log.append(entries(1, 5), (1, 9, 0)) is True
    assert log.append([], (1, 9, 5)) is False
    assert log.append(entries(6, 6), (1, 9, 5)) is True
    assert log.append([], (2, 9, 5)) is True
    assert log.append([], None) is False
    log.close()
    assert reopen(tmp_path / "wal") == (entries(1, 6), (2, 9, 5))


def test_a_vote_in_the_current_term_needs_a_sync(tmp_path: Path) -> None:
    """A member that lost its vote in a crash could vote twice in one term."""
    log = create(tmp_path / "wal")
    log.append([], (2, 0, 0))
    log.sync()
    assert log.append([], (2, 9, 0)) is True
    log.close()


def test_a_conflicting_tail_is_replaced(tmp_path: Path) -> None:
    """`entries` takes the first and last index, and the tuple is the hard state (term, vote, commit)."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 6, term=1), (1, 9, 0))
    log.append(entries(3, 4, term=2), (2, 9, 0))
    log.close()
    assert reopen(tmp_path / "wal")[0] == entries(1, 2, term=1) + entries(3, 4, term=2)


@pytest.mark.parametrize("snapshot_index", range(5))
def test_a_replaced_tail_stays_gone_when_reading_from_any_snapshot(tmp_path: Path, snapshot_index: int) -> None:
    """A member restarts at its applied index, which may be the last entry that the new leader sent."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 6, term=1), (1, 9, 2))
    log.append(entries(3, 4, term=2), (2, 9, 4))
    log.close()
    expected = (entries(1, 2, term=1) + entries(3, 4, term=2))[snapshot_index:]
    term = 1 if snapshot_index < 3 else 2
    assert reopen(tmp_path / "wal", snapshot_index, term)[0] == expected


def test_segments_are_rotated_and_read_from_a_snapshot(tmp_path: Path) -> None:
    """A segment is one WAL file. `reopen` returns the entries after a snapshot (index, term), and the hard state."""
    log = create(tmp_path / "wal")
    snapshots = [(0, 0)]
    for index in range(1, 301):
        log.append(entries(index, index), (1, 9, index))
        assert log.is_full == log.rotate_if_full()
        if index % 100 == 0:
            log.save_snapshot(index, 1, b"conf")
            snapshots.append((index, 1))
    log.close()
    names = sorted(path.name for path in (tmp_path / "wal").glob("*.wal"))
    assert len(names) > 4
    assert not any(name.endswith(".tmp") for name in names)
    assert reopen(tmp_path / "wal") == (entries(1, 300), (1, 9, 300))
    assert reopen(tmp_path / "wal", 200, 1) == (entries(201, 300), (1, 9, 300))
    assert read_snapshots(tmp_path / "wal") == snapshots


def test_opening_needs_no_snapshot_record_and_takes_the_term_from_the_log(tmp_path: Path) -> None:
    """All entries have term 1. No snapshot was recorded at 150, and the term 7 passed for 200 is wrong."""
    write_log(tmp_path / "wal", 300)
    for index, term in ((150, 1), (200, 7)):
        log, recovered = WriteAheadLog.open(tmp_path / "wal", index, term, SEGMENT_BYTES)
        log.close()
        assert recovered.entries == entries(index + 1, 300)
        assert recovered.snapshot_term == 1


def test_a_snapshot_from_the_leader_overrides_the_entry_at_its_index(tmp_path: Path) -> None:
    """The snapshot has index 7 and term 4, so the logged entries 7 to 9 of term 3 are discarded."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 9, term=3), (3, 9, 5))
    log.save_snapshot(7, 4, b"conf")
    log.append([], (4, 9, 7))
    log.close()
    log, recovered = WriteAheadLog.open(tmp_path / "wal", 7, 4, SEGMENT_BYTES)
    assert (recovered.snapshot_term, recovered.entries, log.last_index) == (4, [], 7)
    log.append(entries(8, 8, term=4), (4, 9, 8))
    log.close()
    assert reopen(tmp_path / "wal", 7, 4) == (entries(8, 8, term=4), (4, 9, 8))


def test_a_log_that_ends_before_the_snapshot_reports_its_last_index(tmp_path: Path) -> None:
    write_log(tmp_path / "wal", 300)
    log, recovered = WriteAheadLog.open(tmp_path / "wal", 301, 1, SEGMENT_BYTES)
    assert (log.last_index, recovered.entries) == (300, [])
    log.close()


def test_a_snapshot_record_older_than_its_segment_is_not_a_gap(tmp_path: Path) -> None:
    # A snapshot is recorded after the store flushes; more entries and a rotation may come in between.
    log, index = create(tmp_path / "wal"), 0
    while not log.is_full:
        index += 1
        log.append(entries(index, index), (1, 9, index))
    assert log.rotate_if_full()
    log.save_snapshot(index - 1, 1)
    log.append(entries(index + 1, index + 3), (1, 9, index + 3))
    log.save_snapshot(index + 2, 1)
    log.close()
    assert reopen(tmp_path / "wal", index + 2, 1) == (entries(index + 3, index + 3), (1, 9, index + 3))


def test_uncommitted_snapshot_records_are_not_returned(tmp_path: Path) -> None:
    """The snapshot at index 3 is beyond the commit index 2, so only the initial (index 0, term 0) is returned."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 4), (1, 9, 2))
    log.save_snapshot(3, 1)
    log.close()
    assert read_snapshots(tmp_path / "wal") == [(0, 0)]


def test_a_snapshot_from_the_leader_allows_an_index_jump(tmp_path: Path) -> None:
    """The snapshot has index 1000 and term 3. The tuples are hard states: (term, vote, commit)."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 4), (1, 9, 2))
    log.save_snapshot(1000, 3)
    log.append(entries(1001, 1002, term=3), (3, 9, 1000))
    log.close()
    assert reopen(tmp_path / "wal", 1000, 3) == (entries(1001, 1002, term=3), (3, 9, 1000))


def test_an_index_gap_is_corruption(tmp_path: Path) -> None:
    log = create(tmp_path / "wal")
    log.append(entries(1, 4), (1, 9, 2))
    log.append(entries(6, 6), (1, 9, 2))
    log.close()
    with pytest.raises(StorageError, match="entry 6 follows entry 4"):
        WriteAheadLog.open(tmp_path / "wal")


def test_a_decreasing_term_is_corruption(tmp_path: Path) -> None:
    """The hard state (term, vote, commit) goes from term 3 to term 2."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 4), (3, 9, 2))
    log.append([], (2, 9, 2))
    log.close()
    with pytest.raises(StorageError, match="decreases"):
        WriteAheadLog.open(tmp_path / "wal")


def test_an_entry_with_a_lower_term_than_its_predecessor_is_corruption(tmp_path: Path) -> None:
    log = create(tmp_path / "wal")
    log.append(entries(1, 4, term=3), (3, 9, 2))
    log.append(entries(5, 5, term=2), (3, 9, 2))
    log.close()
    with pytest.raises(StorageError, match="older term"):
        WriteAheadLog.open(tmp_path / "wal")


def test_released_segments_are_deleted_except_the_newest(tmp_path: Path) -> None:
    """`release(index, keep)` deletes the WAL files that a start at `index` does not need, leaving at least `keep`."""
    directory = tmp_path / "wal"
    log = create(directory)
    for index in range(1, 401):
        log.append(entries(index, index), (1, 9, index))
        log.rotate_if_full()
    log.save_snapshot(350, 1)
    before = sorted(path.name for path in directory.iterdir())
    assert log.release(0, keep=1) == []
    deleted = log.release(350, keep=3)
    assert deleted == before[: len(deleted)]
    assert len(deleted) >= 3
    after = sorted(path.name for path in directory.iterdir())
    assert after == before[len(deleted) :]
    assert len(after) >= 3
    log.append(entries(401, 401), (1, 9, 400))
    assert log.release(350, keep=0) != []
    log.close()
    assert reopen(directory, 350, 1)[0] == entries(351, 401)
    with pytest.raises(StorageError, match="continues the store after entry 0 is missing"):
        WriteAheadLog.open(directory, 0, 0)
    assert read_snapshots(directory) == [(350, 1)]


def write_log(directory: Path, last: int) -> None:
    """Write a closed log of `last` entries, with a snapshot record after every 100."""
    log = create(directory)
    for index in range(1, last + 1):
        log.append(entries(index, index), (1, 9, index))
        log.rotate_if_full()
        if index % 100 == 0:
            log.save_snapshot(index, 1)
    log.close()


def test_segments_skipped_at_startup_are_released_too(tmp_path: Path) -> None:
    """Opening at the snapshot at index 300 skips earlier WAL files, but `release` must still delete them."""
    directory = tmp_path / "wal"
    write_log(directory, 400)
    before = sorted(path.name for path in directory.iterdir())
    log, _ = WriteAheadLog.open(
        directory, 300, 1, SEGMENT_BYTES
    )  # the first segments are still there, as after a crash
    deleted = log.release(400, keep=1)
    log.close()
    assert deleted == before[:-1]
    assert [path.name for path in directory.glob("*.wal")] == before[-1:]


def test_the_retention_count_applies_to_segments_skipped_at_startup(tmp_path: Path) -> None:
    """Opening at index 400 skips earlier WAL files. `release` returns the files that it deletes, and keeps three."""
    directory = tmp_path / "wal"
    write_log(directory, 400)
    before = sorted(path.name for path in directory.iterdir())
    log, _ = WriteAheadLog.open(directory, 400, 1, SEGMENT_BYTES)
    assert log.release(400, keep=3) == before[:-3]
    assert log.release(400, keep=3) == []
    log.close()
    assert read_snapshots(directory)[-1] == (400, 1)


def test_snapshot_records_after_a_leftover_segment_are_read(tmp_path: Path) -> None:
    """An interrupted cleanup has left the first WAL file and a gap after it. Snapshots are (index, term)."""
    directory = tmp_path / "wal"
    write_log(directory, 400)
    segments = sorted(directory.iterdir())
    for path in segments[1:-3]:
        path.unlink()
    assert read_snapshots(directory)[-1] == (400, 1)


def test_an_empty_last_segment_is_reinitialized(tmp_path: Path) -> None:
    """A crash cannot cause this (the header is synced under another name), but some file systems can."""
    directory = tmp_path / "wal"
    log = create(directory)
    log.append(entries(1, 100), (1, 9, 50))
    while not log.rotate_if_full():
        log.append(entries(log.last_index + 1, log.last_index + 1))
    last = log.last_index
    log.close()
    newest = max(directory.iterdir())
    for size in (0, 16, 30):
        os.truncate(newest, size)
        (directory / SYNC_MARK_NAME).unlink(missing_ok=True)  # the segment header was never synced
        log, recovered = WriteAheadLog.open(directory, segment_bytes=SEGMENT_BYTES)
        assert recovered.entries == entries(1, last)
        assert recovered.hard_state == (1, 9, 50)
        log.close()
    log, _ = WriteAheadLog.open(directory, segment_bytes=SEGMENT_BYTES)
    log.append(entries(last + 1, last + 1))
    log.close()
    assert reopen(directory)[0] == entries(1, last + 1)


def test_two_processes_cannot_open_the_same_log(tmp_path: Path) -> None:
    log = create(tmp_path / "wal")
    with pytest.raises(StorageError, match="in use by another process"):
        WriteAheadLog.open(tmp_path / "wal")
    script = f"from dualmode.storage.wal import WriteAheadLog; WriteAheadLog.open({str(tmp_path / 'wal')!r})"
    child = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=False)
    assert "in use by another process" in child.stderr
    log.close()
    assert reopen(tmp_path / "wal") == ([], None)


def test_using_a_closed_log_is_an_error(tmp_path: Path) -> None:
    log = create(tmp_path / "wal")
    log.close()
    with pytest.raises(StorageError, match="closed"):
        log.append(entries(1, 1))


# --- Disk failures ---


def log_on_faulty_disk(directory: Path) -> tuple[WriteAheadLog, FaultyDisk]:
    """Create a log on a disk with injectable errors, and return both."""
    create(directory).close()
    disk = FaultyDisk()
    log, _ = WriteAheadLog.open(directory, segment_bytes=SEGMENT_BYTES, disk=disk.calls)
    return log, disk


def test_a_full_disk_leaves_the_log_unchanged(tmp_path: Path) -> None:
    log, disk = log_on_faulty_disk(tmp_path / "wal")
    log.append(entries(1, 3), (1, 9, 1))
    disk.faults["write"] = no_space_error
    for _ in range(2):
        with pytest.raises(NoSpaceError, match="no space left"):
            log.append(entries(4, 4), (2, 9, 3))
    with pytest.raises(NoSpaceError):
        log.save_snapshot(2, 1)
    disk.faults.clear()
    assert log.last_index == 3
    assert log.append(entries(4, 5), (2, 9, 3)) is True
    log.close()
    assert reopen(tmp_path / "wal") == (entries(1, 5), (2, 9, 3))


def test_a_full_disk_during_rotation_leaves_the_old_segment_in_use(tmp_path: Path) -> None:
    directory = tmp_path / "wal"
    log, disk = log_on_faulty_disk(directory)
    while not log.is_full:
        log.append(entries(log.last_index + 1, log.last_index + 1))
    disk.faults["new_segment"] = no_space_error
    with pytest.raises(NoSpaceError, match=r"cannot cut .* no space left"):
        log.rotate_if_full()
    disk.faults.clear()
    log.append(entries(log.last_index + 1, log.last_index + 1))
    assert log.rotate_if_full() is True
    last = log.last_index
    log.close()
    assert reopen(directory)[0] == entries(1, last)
    assert len([name for name in os.listdir(directory) if name != SYNC_MARK_NAME]) == 2


def test_data_dropped_by_a_full_disk_during_a_sync_is_rewritten(tmp_path: Path) -> None:
    """Some file systems allocate space for written data only when it is synced."""
    log, disk = log_on_faulty_disk(tmp_path / "wal")
    log.append(entries(1, 3), (1, 9, 1))
    log.sync()
    log.append(entries(4, 5))
    log.append(entries(6, 6), (1, 9, 3))
    disk.faults["sync"] = no_space_error
    for _ in range(2):
        with pytest.raises(NoSpaceError, match="no space left"):
            log.sync()
    disk.faults.clear()
    log.sync()
    assert log.append(entries(7, 7)) is True
    log.close()
    assert reopen(tmp_path / "wal") == (entries(1, 7), (1, 9, 3))


def test_a_failed_sync_is_never_retried(tmp_path: Path) -> None:
    log, disk = log_on_faulty_disk(tmp_path / "wal")
    log.append(entries(1, 1))
    disk.faults["sync"] = io_error
    with pytest.raises(StorageError, match="on disk is unknown"):
        log.sync()
    disk.faults.clear()
    for call in (log.sync, lambda: log.append(entries(2, 2)), lambda: log.save_snapshot(1, 1)):
        with pytest.raises(StorageError, match="on disk is unknown"):
            call()
    log.close()


def test_a_write_error_is_permanent(tmp_path: Path) -> None:
    log, disk = log_on_faulty_disk(tmp_path / "wal")
    disk.faults["write"] = io_error
    with pytest.raises(StorageError, match="cannot write"):
        log.append(entries(1, 1))
    disk.faults.clear()
    with pytest.raises(StorageError, match="cannot write"):
        log.append(entries(1, 1))
    log.close()


def test_log_operations_are_serialized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A snapshot recorded during a rotation follows it, because each checksum continues the previous one."""
    log = create(tmp_path / "wal")
    while not log.is_full:
        log.append(entries(log.last_index + 1, log.last_index + 1), (1, 9, 0))
    is_syncing, may_sync, fsync = threading.Event(), threading.Event(), os.fsync

    def slow_fsync(descriptor: int) -> None:
        is_syncing.set()
        may_sync.wait(10)
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", slow_fsync)
    rotation = threading.Thread(target=log.rotate_if_full)
    rotation.start()
    assert is_syncing.wait(10)
    snapshot = threading.Thread(target=log.save_snapshot, args=(5, 1))
    snapshot.start()
    snapshot.join(0.05)
    assert snapshot.is_alive()
    may_sync.set()
    snapshot.join()
    rotation.join()
    last = log.last_index
    log.append(entries(last + 1, last + 3))
    log.close()
    assert reopen(tmp_path / "wal")[0] == entries(1, last + 3)


def test_a_commit_index_beyond_the_log_is_refused(tmp_path: Path) -> None:
    log = create(tmp_path / "wal")
    log.append(entries(1, 3), (1, 9, 3))
    with pytest.raises(AssertionError, match="commit index 4, and the log ends at 3"):
        log.append([], (1, 9, 4))
    log.close()


def test_a_stored_commit_index_beyond_the_log_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The hard state is (term, vote, commit). The new term and vote are kept, with the last valid commit index."""
    log = create(tmp_path / "wal")
    log.append(entries(1, 3), (1, 9, 2))
    log.last_index = 15  # bypass the assertion, which dualmode 0.1 did not have
    log.append([], (2, 8, 15))
    log.close()
    assert reopen(tmp_path / "wal") == (entries(1, 3), (2, 8, 2))


@pytest.mark.plain
@pytest.mark.parametrize("crashes", [False, True])
def test_a_snapshot_recorded_during_rotation_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, crashes: bool
) -> None:
    """dualmode 0.1 could write the record to the old segment with a checksum that continues the new header."""
    directory = tmp_path / "wal"
    log: Any = create(directory)
    while not log.is_full:
        log.append(entries(log.last_index + 1, log.last_index + 1), (1, 9, log.last_index))
    last, fsync = log.last_index, os.fsync

    def record_snapshot_during_sync(descriptor: int) -> None:
        monkeypatch.undo()
        log._write(log._encoder.record(SNAPSHOT, encode_snapshot(5, 1, None)), 0)
        if crashes:
            raise OSError(errno.EIO, "the power is gone")
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", record_snapshot_during_sync)
    if crashes:
        with pytest.raises(StorageError):
            log.rotate_if_full()
    else:
        assert log.rotate_if_full()
        log.append(entries(last + 1, last + 3), (1, 9, last))
        last += 3
    log.close()
    assert read_snapshots(directory) == [(0, 0), (5, 1)]
    for _ in range(2):
        log, recovered = WriteAheadLog.open(directory, segment_bytes=SEGMENT_BYTES)
        assert recovered.entries == entries(1, last)
        last += 1
        log.append(entries(last, last), (1, 9, last - 1))
        log.rotate_if_full()
        log.close()
