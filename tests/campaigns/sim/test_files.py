"""The simulated file system: what programs see, and what survives a power failure."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.raft import Entry, HardState
from tests.campaigns.sim import system_calls
from tests.campaigns.sim.disk import Disk
from tests.campaigns.sim.rows import in_place_of_rocksdb

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = pytest.mark.plain

BOOTSTRAP = Bootstrap("m0", {"m0": ("http://m0:2380",)}, "token")


@pytest.fixture(autouse=True)
def _machines() -> Iterator[None]:
    with system_calls.simulated(), in_place_of_rocksdb():
        yield


def make_disk(seed: int) -> Disk:
    disk = Disk(f"machine {seed}", random.Random(seed), 1.0, 0.001)
    disk.directory.mkdir()
    sync(disk.directory.parent)
    return disk


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_a_kill_preserves_all_writes_and_a_power_cut_preserves_synced_ones() -> None:
    disk = make_disk(1)
    (disk.directory / "synced").write_bytes(b"old" * 1000)
    sync(disk.directory / "synced")
    sync(disk.directory)
    (disk.directory / "not synced").write_bytes(b"new")
    disk.crash(is_power_cut=False)
    assert contents(disk.directory) == {"synced": b"old" * 1000, "not synced": b"new"}
    found = set()
    for seed in range(40):
        disk = make_disk(seed + 2)
        (disk.directory / "synced").write_bytes(b"old" * 1000)
        sync(disk.directory / "synced")
        sync(disk.directory)
        (disk.directory / "not synced").write_bytes(b"new")
        (disk.directory / "synced").rename(disk.directory / "renamed")
        disk.crash(is_power_cut=True)
        surviving = contents(disk.directory)
        assert surviving.get("synced", surviving.get("renamed")) == b"old" * 1000
        found.add(tuple(sorted(surviving)))
        assert surviving.get("not synced", b"") in (b"", b"\0\0\0", b"new")
    # Directory changes survive in the order in which they were made.
    assert found == {("synced",), ("not synced", "synced"), ("not synced", "renamed")}


@pytest.mark.parametrize("size", [512, 4096])
def test_sectors_are_written_atomically(size: int) -> None:
    """A power cut may keep any part of an unsynced write on the simulated disk, but never half a 512-byte sector.

    Only the sectors at the two ends of the write may hold both old and new bytes.
    """
    torn = 0
    for seed in range(60):
        disk = make_disk(seed)
        path = disk.directory / "file"
        path.write_bytes(b"a" * 5 * size)
        sync(path)
        sync(disk.directory)
        descriptor = os.open(path, os.O_RDWR)
        os.pwrite(descriptor, b"b" * 4 * size, size // 2)
        disk.crash(is_power_cut=True)
        surviving = (disk.directory / "file").read_bytes()
        sectors = [surviving[at : at + 512] for at in range(0, len(surviving), 512)]
        assert all(len(set(sector)) == 1 or at in (0, 4 * size // 512) for at, sector in enumerate(sectors))
        torn += len(set(surviving)) == 2
    assert torn > 20


def test_a_sync_makes_a_truncation_durable_although_the_file_has_grown_again() -> None:
    disk = make_disk(1)
    path = disk.directory / "file"
    path.write_bytes(b"old")
    sync(path)
    sync(disk.directory)
    descriptor = os.open(path, os.O_RDWR | os.O_TRUNC)
    os.ftruncate(descriptor, 4)
    os.pwrite(descriptor, b"n", 0)
    os.fsync(descriptor)
    disk.crash(is_power_cut=True)
    assert contents(disk.directory) == {"file": b"n\0\0\0"}


def test_data_dropped_by_a_failed_sync_is_readable_until_a_power_cut() -> None:
    """The simulated disk acts like Linux: after a failed fsync, a second one succeeds without saving the lost pages."""
    lost = 0
    for seed in range(20):
        disk = make_disk(seed)
        path = disk.directory / "file"
        path.write_bytes(bytes(8192))
        sync(path)
        sync(disk.directory)
        descriptor = os.open(path, os.O_RDWR)
        os.pwrite(descriptor, b"x" * 8192, 0)
        disk.files.failing_syncs = 1
        with pytest.raises(OSError, match="Input/output error"):
            os.fsync(descriptor)
        os.fsync(descriptor)
        disk.crash(is_power_cut=False)
        assert (disk.directory / "file").read_bytes() == b"x" * 8192
        disk.crash(is_power_cut=True)
        lost += (disk.directory / "file").read_bytes() != b"x" * 8192
    assert lost > 5


def test_a_full_disk_accepts_writes_to_preallocated_space() -> None:
    disk = make_disk(1)
    descriptor = os.open(disk.directory / "file", os.O_RDWR | os.O_CREAT)
    os.posix_fallocate(descriptor, 0, 100)
    disk.files.is_full = True
    assert os.statvfs(disk.directory).f_bavail == 0
    os.pwrite(descriptor, b"x" * 100, 0)
    with pytest.raises(OSError, match="No space left"):
        os.pwrite(descriptor, b"x", 100)
    with pytest.raises(OSError, match="No space left"):
        (disk.directory / "another").write_bytes(b"")


def test_the_synced_log_prefix_survives_a_power_cut() -> None:
    """Entries 2 to 6 are appended, and only 2 and 3 are synced. Those two always survive, and the log has no gaps."""
    lengths = set()
    for seed in range(40):
        disk = Disk(f"log {seed}", random.Random(seed), 1.0, 0.001)
        wal = open_log(disk).wal
        for index in range(2, 7):
            wal.append([Entry(term=1, index=index, data=b"%d" % index * 400)], HardState(1, 0, 1))
            if index == 3:
                wal.sync()
        disk.crash(is_power_cut=True)
        storage = open_log(disk).raft_storage
        found = [entry.index for entry in storage.entries(2, storage.last_index() + 1)]
        assert found == list(range(2, 2 + len(found)))
        lengths.add(len(found))
    assert lengths == {2, 3, 4, 5}


def open_log(disk: Disk) -> Any:
    member_dir = disk.directory / "member"
    member_dir.mkdir(parents=True, exist_ok=True)
    for directory in (member_dir, disk.directory, disk.directory.parent):
        sync(directory)
    return open_member(member_dir, member_dir / "wal", BOOTSTRAP, segment_bytes=100_000)


async def test_a_sync_on_a_stalled_disk_waits_until_the_stall_ends(autojump_clock: trio.testing.MockClock) -> None:
    """The simulated disk stalls until time 3.0. `wait` takes as long as a sync, and `is_quick` means no delay."""
    disk = Disk("machine", random.Random(1), 1.0, 0.5)
    disk.stalled_until = 3.0
    assert not disk.is_quick
    await disk.wait()
    assert trio.current_time() >= 3.0
