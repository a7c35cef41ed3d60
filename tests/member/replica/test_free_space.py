"""Writes are refused while the disk is nearly full, and accepted again automatically."""

import math
import os
from pathlib import Path

import pytest

from dualmode.limits import FREE_SPACE_BYTES, MIB
from dualmode.member.replica.free_space import FreeSpace, log_snapshot_bytes, segment_bytes
from dualmode.peer.space_report import SpaceReport
from dualmode.storage.disk_space import conversion_floor_bytes, reserve_bytes, snapshot_space_bytes


def disk(size: int, free: int) -> os.statvfs_result:
    """Return a disk with the largest blocks that fit both sizes. Its preferred size for I/O is another one."""
    block = math.gcd(size, free, 4096)
    return os.statvfs_result((1 << 20, block, size // block, 0, free // block, 0, 0, 0, 0, 255))


def test_has_space_tracks_the_free_disk_space(tmp_path: Path) -> None:
    """The reserve is 10 bytes of a 500-byte disk. `on_short` is called when the free space falls to the reserve."""
    free_blocks = iter((50, 50, 10, 11))  # The constructor takes the first.
    has_space, reported = [], []
    space = FreeSpace(
        [tmp_path], 10, lambda _: disk(500, next(free_blocks)), on_short=lambda: reported.append(space.has_space)
    )
    for _ in range(3):
        space.check()
        has_space.append(space.has_space)
    assert has_space == [True, False, True]
    assert reported == [False]


def test_free_disk_space_counts_only_while_the_store_is_writable(tmp_path: Path) -> None:
    """The disk always has 50 bytes free, well above the reserve of 10."""
    store_is_writable = iter((True, False, True))
    space = FreeSpace([tmp_path], 10, lambda _: disk(500, 50), lambda: next(store_is_writable))
    has_space = []
    for _ in range(3):
        space.check()
        has_space.append(space.has_space)
    assert has_space == [True, False, True]


def test_free_space_is_read_from_the_real_file_system(tmp_path: Path) -> None:
    space = FreeSpace([tmp_path], 0)
    space.check()
    assert space.has_space


def test_space_is_short_if_either_of_two_disks_is_full() -> None:
    """/ and /proc stand for two devices of 500 bytes, each with a reserve of 10 bytes."""
    free_blocks = {"/": 50, "/proc": 50}
    space = FreeSpace(map(Path, free_blocks), 10, lambda path: disk(500, free_blocks[str(path)]))
    has_space = []
    for path, free in (("/", 50), ("/", 10), ("/", 50), ("/proc", 10), ("/proc", 50)):
        free_blocks[path] = free
        space.check()
        has_space.append(space.has_space)
    assert has_space == [True, False, True, False, True]


def test_a_small_disk_has_a_smaller_space_reserve_and_smaller_wal_segments(tmp_path: Path) -> None:
    """The reserve is a tenth of the disk, here at most 160. A WAL file is a 64th, between 4 and 64 MB."""
    assert [reserve_bytes(size, 160) for size in (0, 200, 1600, 9999)] == [0, 20, 160, 160]
    sizes = (10_000_000, 800_000_000, 10**12)
    wal_dir = tmp_path / "not" / "made" / "yet"
    found = [segment_bytes(wal_dir, lambda _, size=size: disk(size, 0)) for size in sizes]  # type: ignore[misc]
    assert found == [4_000_000, 12_500_000, 64_000_000]


@pytest.mark.parametrize("size", [256 * MIB, 512 * MIB, 1024 * MIB, 2048 * MIB, 10**12])
def test_a_new_wal_segment_leaves_most_of_the_reserve(tmp_path: Path, size: int) -> None:
    """The last accepted write may start a segment."""
    assert segment_bytes(tmp_path, lambda _: disk(size, 0)) < 0.4 * reserve_bytes(size, FREE_SPACE_BYTES)


@pytest.mark.parametrize(("size", "expected"), [(10**7, 4_000_000), (256_000_000, 16_000_000), (2 * 10**9, 64_000_000)])
def test_log_snapshots_are_further_apart_than_small_segments(tmp_path: Path, size: int, expected: int) -> None:
    """A follower that was down can catch up from the log for that much longer."""
    assert log_snapshot_bytes(tmp_path / "not made yet", lambda _: disk(size, 0)) == expected


@pytest.mark.parametrize(
    ("store_free", "log_free", "is_writable", "expected"),
    [(300, 40, True, (30, 290, 300, 2)), (5, 40, True, (-5, -5, 5, 2)), (300, 40, False, (0, 0, 10, 0))],
)
def test_the_report_tells_the_stores_disk_from_the_logs(store_free, log_free, is_writable, expected) -> None:
    """Tombstones go only to the store, so a small volume for the log must refuse no deletion."""
    free = {"/": store_free, "/proc": log_free}
    space = FreeSpace(map(Path, free), 10, lambda path: disk(500, free[str(path)]), lambda: is_writable)
    assert space.check(7) == SpaceReport(7, *expected)


@pytest.mark.parametrize(("store_free", "log_free", "lent_margin"), [(900, 10, 2), (90, 900, 15), (76, 10, 1)])
def test_each_disk_lends_a_quarter_of_its_own_reserve(store_free, log_free, lent_margin) -> None:
    """The store's reserve is 100, and the log's is 10."""
    disks = {"store": disk(1000, store_free), "log": disk(100, log_free)}
    report = FreeSpace(map(Path, disks), 1000, lambda path: disks[path.name]).check()
    assert report.margin_bytes + report.loan_bytes == lent_margin


@pytest.mark.parametrize("full", ["store", "log"])
def test_two_directories_on_one_device_are_measured_separately(tmp_path: Path, full: str) -> None:
    """Each can have a project quota, which `statvfs` shows."""
    directories = [tmp_path / "store", tmp_path / "log"]
    for directory in directories:
        directory.mkdir()
    space = FreeSpace(directories, 10, lambda path: disk(500, 5 if path.name == full else 300))
    report = space.check()
    assert (space.has_space, report.margin_bytes) == (False, -5)
    assert report.store_free_bytes == (5 if full == "store" else 300)


def on_file_system(number: int, free: int) -> os.statvfs_result:
    return os.statvfs_result(disk(1000, free), {"f_fsid": number})


def test_members_on_one_volume_count_equal_parts_of_it_until_they_move_or_are_removed(tmp_path: Path) -> None:
    disks = {"store": on_file_system(1, 600), "log": on_file_system(2, 500), "other": on_file_system(3, 600)}
    for name in disks:
        (tmp_path / name).mkdir()

    def space_in(*names: str) -> FreeSpace:
        return FreeSpace([tmp_path / name for name in names], 100, lambda path: disks[path.name])

    space, same, other = space_in("store", "log"), space_in("store").check(), space_in("other").check()
    for reports, free, margin, has_surplus in (
        ({2: None, 3: other}, 600, 400, True),
        ({2: same, 3: same}, 200, 100, False),
        ({2: None, 3: same}, 200, 100, False),
        ({2: None, 3: other}, 300, 200, True),
        ({3: other}, 600, 400, True),
        (dict.fromkeys(range(2, 7), same), 100, 0, False),
    ):
        space.note_peers(reports)
        report = space.check()
        assert (report.store_free_bytes, report.margin_bytes, space.has_surplus()) == (free, margin, has_surplus)
        assert space.has_space == (margin > 0)


@pytest.mark.parametrize(("number", "boot_ids"), [(1, [b"first", b"second"]), (0, [b"same", b"same"])])
def test_cloned_machines_and_file_systems_without_an_id_share_nothing(monkeypatch, number, boot_ids) -> None:
    boots = iter(boot_ids)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", lambda _: next(boots))
        space, peer = [FreeSpace([Path("/")], 100, lambda _: on_file_system(number, 600)) for _ in range(2)]
    space.note_peers({2: peer.check()})
    assert space.check().store_free_bytes == 600


@pytest.mark.parametrize(("other", "free"), [("/", 300), ("/dev", 600)])
def test_cloned_volumes_on_one_machine_share_nothing(other: str, free: int) -> None:
    """Copies of one ext4 image have the same `f_fsid`. `/dev` stands for a copy, because it is on another device."""
    space, peer = [FreeSpace([Path(one)], 100, lambda _: on_file_system(1, 600)) for one in ("/", other)]
    space.note_peers({2: peer.check()})
    assert space.check().store_free_bytes == free


def test_a_file_system_without_a_size_is_not_full(tmp_path: Path) -> None:
    """Some file systems report 0 for both their size and their free space."""
    space = FreeSpace([tmp_path], 1000, lambda _: disk(0, 0))
    space.check()
    assert space.has_space


@pytest.mark.parametrize(
    ("store_free", "log_free", "is_writable", "expected"),
    [(22, 22, True, True), (20, 22, True, False), (22, 20, True, False), (22, 22, False, False)],
)
def test_a_surplus_is_more_than_twice_the_reserve_on_every_disk(store_free, log_free, is_writable, expected) -> None:
    free = {"/": store_free, "/proc": log_free}
    space = FreeSpace(map(Path, free), 10, lambda path: disk(500, free[str(path)]), lambda: is_writable)
    space.check()
    assert space.has_surplus() == expected


@pytest.mark.parametrize(
    ("free", "store", "held", "snapshot", "floor"),
    [(500, 0, 0, 400, 50), (500, 0, 100, 500, 50), (120, 900, 0, 60, 50), (120, 40, 0, 40, 50), (80, 0, 0, 0, 40)],
)
def test_a_snapshot_leaves_the_reserve_unless_it_frees_space(free, store, held, snapshot, floor) -> None:
    """All sizes are in KiB, and the reserve is 100."""
    status = disk(1000 << 10, free << 10)
    assert snapshot_space_bytes(status, store << 10, held << 10) == snapshot << 10
    assert conversion_floor_bytes(status) == floor << 10
    space = FreeSpace([Path("/"), Path("/proc")], 0, lambda path: status if path == Path("/") else disk(1000, 0))
    assert space.for_snapshot(store << 10) == snapshot_space_bytes(status, store << 10)
