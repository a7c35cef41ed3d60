"""Memtables are flushed only if there is disk space, and no batch is written that a failed flush could lose."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError, StorageError
from dualmode.limits import FREE_SPACE_BYTES
from dualmode.runtime import platform
from dualmode.storage.engines.rocksdb.memtable_flushing import (
    QUOTA_TEST_SECONDS,
    STORE_AMPLE_SPACE_BYTES,
    STORE_HELD_MEMTABLE_BYTES,
    STORE_MEMTABLE_BYTES,
    STORE_RANGE_DELETIONS,
    STORE_TOMBSTONE_STEPS,
    FlushControl,
)
from dualmode.storage.failures import FailureLatch

MIB = 1 << 20
DISK_BYTES = 100 * STORE_AMPLE_SPACE_BYTES


class FakeDatabase:
    """The part of RocksDB that `FlushControl` uses."""

    def __init__(self) -> None:
        self.memory_bytes = self.running_flushes = self.errors = self.flushes = 0
        self.unflushed_memtables = self.table_bytes = 0
        self.is_stopped = False
        self.stop_error = errno.ENOSPC
        self.filter_changes: list[bool] = []

    def property_int_value(self, name: str) -> int | None:
        return {
            "rocksdb.cur-size-active-mem-table": self.memory_bytes,
            "rocksdb.cur-size-all-mem-tables": self.memory_bytes,
            "rocksdb.num-running-flushes": self.running_flushes,
            "rocksdb.background-errors": self.errors,
            "rocksdb.num-immutable-mem-table": self.unflushed_memtables,
            "rocksdb.total-sst-files-size": self.table_bytes,
        }.get(name)

    def flush(self, wait: bool) -> None:
        assert not wait
        self.flushes += 1
        self.running_flushes = 1
        self.memory_bytes = 0

    def set_memtable_filters(self, has_filters: bool) -> None:
        self.filter_changes.append(has_filters)

    def rows_from(self, key: bytes):
        return iter(())

    def delete(self, key: bytes) -> None:
        if self.is_stopped:
            raise RuntimeError(f"IO error: {os.strerror(self.stop_error)}")


class FlushHarness:
    """A `FlushControl` with a fake database and a disk whose free space the test sets."""

    def __init__(self) -> None:
        self.free_bytes = DISK_BYTES
        self.database = FakeDatabase()
        self.flushing = FlushControl(
            self.database, Path("/store"), FailureLatch(Path("/store"), persists=False), self.statvfs
        )

    def statvfs(self, path: Path) -> os.statvfs_result:
        return os.statvfs_result((1, 1, DISK_BYTES, 0, self.free_bytes, 0, 0, 0, 0, 255))

    def write(self, size_bytes: int) -> None:
        for _ in range(size_bytes // MIB):
            assert self.flushing.can_write
            self.database.memory_bytes += MIB
            self.flushing.note_written(MIB)


def test_a_large_memtable_is_flushed_while_writes_continue() -> None:
    harness = FlushHarness()
    harness.write(STORE_MEMTABLE_BYTES - MIB)
    assert harness.database.flushes == 0
    harness.write(2 * MIB)
    assert harness.database.flushes == 1
    assert harness.flushing.can_write


def test_range_deletions_flush_a_small_memtable() -> None:
    harness = FlushHarness()
    for _ in range(3 * STORE_RANGE_DELETIONS - 1):
        harness.flushing.note_range_deletions(1)
    assert harness.database.flushes == 2


def test_writes_pause_during_a_flush_on_a_nearly_full_disk() -> None:
    harness = FlushHarness()
    harness.free_bytes = STORE_AMPLE_SPACE_BYTES - 1
    harness.write(STORE_MEMTABLE_BYTES)
    assert harness.database.flushes == 1
    assert not harness.flushing.can_write
    harness.database.running_flushes = 0
    assert harness.flushing.can_write


def test_without_disk_space_the_memtable_grows_to_a_limit_and_is_flushed_later() -> None:
    """Writes continue unflushed. Once `check_for_flush` finds too little space, they pause until there is enough."""
    harness = FlushHarness()
    harness.free_bytes = 0
    harness.write(STORE_HELD_MEMTABLE_BYTES // 2)
    assert harness.database.flushes == 0
    with pytest.raises(NoSpaceError, match="0 are available"):
        harness.flushing.check_for_flush()
    assert not harness.flushing.can_write
    harness.free_bytes = DISK_BYTES
    assert harness.flushing.can_write
    assert harness.database.flushes == 1


def test_after_a_failed_flush_writes_wait_for_rocksdb_to_recover() -> None:
    harness = FlushHarness()
    harness.free_bytes = STORE_AMPLE_SPACE_BYTES - 1
    harness.write(STORE_MEMTABLE_BYTES)
    harness.free_bytes = harness.database.running_flushes = 0
    harness.database.errors, harness.database.is_stopped = 1, True
    assert not harness.flushing.can_write
    harness.free_bytes = DISK_BYTES
    assert not harness.flushing.can_write
    harness.database.is_stopped = False
    assert harness.flushing.can_write


@pytest.mark.parametrize(("stop_error", "needs_restart"), [(errno.EDQUOT, True), (errno.ENOSPC, False)])
@pytest.mark.parametrize(
    ("unflushed_memtables", "table_bytes", "needed_bytes"),
    [
        pytest.param(1, 1000 * MIB, 9 * MIB, id="a flush"),
        pytest.param(0, 12 * MIB, 21 * MIB, id="a compaction of a small store"),
        pytest.param(0, 1000 * MIB, FREE_SPACE_BYTES, id="a compaction of a large store"),
    ],
)
def test_an_exceeded_quota_stops_the_member_once_the_failed_work_fits(
    tmp_path, monkeypatch, stop_error, needs_restart, unflushed_memtables, table_bytes, needed_bytes
) -> None:
    """RocksDB would refuse writes for good, but a restart without space would only fail in the same way."""
    now, left_bytes, tests = 0.0, needed_bytes - 1, []

    def allocate(descriptor: int, size_bytes: int) -> None:
        tests.append(now)
        if size_bytes > left_bytes:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    monkeypatch.setattr(platform, "allocate", allocate)
    database, failures = FakeDatabase(), FailureLatch(tmp_path)
    flushing = FlushControl(database, tmp_path, failures, FlushHarness().statvfs, lambda: now)
    database.errors, database.is_stopped, database.stop_error = 1, True, stop_error
    database.memory_bytes, database.unflushed_memtables, database.table_bytes = (
        8 * MIB,
        unflushed_memtables,
        table_bytes,
    )
    for now in (0, QUOTA_TEST_SECONDS - 0.1, QUOTA_TEST_SECONDS):  # noqa: B007
        assert not flushing.has_recovered
    assert tests == ([0, QUOTA_TEST_SECONDS] if needs_restart else [])
    now, left_bytes = 2 * QUOTA_TEST_SECONDS, needed_bytes
    if needs_restart:
        with pytest.raises(StorageError, match=r"file system quota.*start the member again") as raised:
            _ = flushing.has_recovered
        assert not isinstance(raised.value, NoSpaceError)
    else:
        assert not flushing.has_recovered
    assert (failures.has_failed, list(tmp_path.iterdir())) == (needs_restart, [])


def test_no_flush_is_requested_while_the_store_waits_for_disk_space() -> None:
    """Each flush request would prevent RocksDB from recovering."""
    harness = FlushHarness()
    harness.database.errors, harness.database.is_stopped = 1, True
    assert not harness.flushing.has_recovered
    with pytest.raises(NoSpaceError, match="an earlier flush ran out of disk space"):
        harness.flushing.check_for_flush()
    harness.database.is_stopped = False
    assert harness.flushing.has_recovered
    harness.flushing.check_for_flush()


@pytest.mark.parametrize(
    ("properties", "free_bytes", "flushes"),
    [
        ({}, DISK_BYTES, 1),
        ({}, MIB, 0),
        ({"rocksdb.total-sst-files-size": 1000 * MIB}, DISK_BYTES, 0),
        ({"rocksdb.compaction-pending": 1}, DISK_BYTES, 0),
        ({"rocksdb.num-immutable-mem-table": 1}, DISK_BYTES, 0),
    ],
)
def test_slow_scans_start_a_flush_only_if_it_pays_off_and_cannot_stall_writes(properties, free_bytes, flushes) -> None:
    harness = FlushHarness()
    harness.free_bytes, harness.database.property_int_value = free_bytes, properties.get
    harness.flushing.tombstones.steps = STORE_TOMBSTONE_STEPS
    for _ in range(2):
        harness.flushing.note_written(1)
    assert harness.database.flushes == flushes


def test_memtables_have_no_filters_only_while_flushes_fail() -> None:
    harness = FlushHarness()
    for is_stopped in (True, True, False, False):
        harness.database.errors += 1
        harness.database.is_stopped = is_stopped
        assert harness.flushing.has_recovered != is_stopped
    assert harness.database.filter_changes == [False, True]
