"""Snapshot files for followers leave nothing behind and respect the disk space reserve."""

from __future__ import annotations

import threading
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.replica.environment import run_in_thread
from dualmode.member.server import MemberServer
from dualmode.member.snapshots.file import SnapshotFiles
from dualmode.storage.bbolt.check import check
from dualmode.storage.bbolt.reader import BboltFile
from tests.member.harness import running_member


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


async def make_snapshot(member: MemberServer, **options: Any) -> bytes:
    files = SnapshotFiles(member.store, member.settings.data_dir, run_in_thread, **options)
    return await read_new_snapshot(files, member)


async def read_new_snapshot(files: SnapshotFiles, member: MemberServer) -> bytes:
    with ExitStack() as stack:
        file, size = await files.make(stack, lambda: member.replica.conf_state, None)
        data = file.read()
    assert len(data) == size
    return data


async def test_the_snapshot_file_is_complete_and_unlinked(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        names = names_in(tmp_path)
        check(BboltFile(await make_snapshot(member)))
        assert names_in(tmp_path) == names


async def test_cancellation_stops_snapshot_creation(tmp_path: Path) -> None:
    has_started = threading.Event()
    pauses = 0

    def pause_forever() -> None:
        nonlocal pauses
        pauses += 1
        has_started.set()
        for _ in range(10_000):
            trio.from_thread.check_cancelled()
            threading.Event().wait(0.001)
        raise AssertionError("it was not cancelled")

    with trio.fail_after(5):
        async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
            nursery.start_soon(partial(make_snapshot, member, pause=pause_forever))
            assert await trio.to_thread.run_sync(has_started.wait, 5)
            nursery.cancel_scope.cancel()
    assert pauses == 1


async def test_a_missing_directory_fails_snapshot_creation(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        files = SnapshotFiles(member.store, tmp_path / "nowhere", run_in_thread)
        with (
            ExitStack() as stack,
            pytest.raises(StorageError, match=r"cannot create a snapshot in .*: No such file or directory"),
        ):
            await files.make(stack, lambda: member.replica.conf_state, None)


async def test_a_snapshot_file_respects_the_disk_space_reserve(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        with pytest.raises(NoSpaceError, match="no space left on device"):
            await make_snapshot(member, reserve_bytes=1 << 60)


async def test_the_space_check_expects_the_size_of_the_file_however_well_the_store_compresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_member(tmp_path) as member:
        store = member.store
        store.begin_batch()
        for number in range(500):
            store.put(b"%d" % number, bytes(20_000))
        store.end_batch(store.applied_index, store.applied_term)
        size_bytes = len(await make_snapshot(member))
        monkeypatch.setattr("dualmode.member.snapshots.file.free_bytes", lambda _: size_bytes - 1)
        with pytest.raises(NoSpaceError):
            await make_snapshot(member, reserve_bytes=0)
        monkeypatch.setattr("dualmode.member.snapshots.file.free_bytes", lambda _: size_bytes * 21 // 20)
        await make_snapshot(member, reserve_bytes=0)


async def test_one_snapshot_file_is_created_at_a_time(tmp_path: Path) -> None:
    active: list[int] = []
    peak = 0

    def pause() -> None:
        nonlocal peak
        active.append(1)
        peak = max(peak, len(active))
        threading.Event().wait(0.002)
        active.pop()

    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        files = SnapshotFiles(member.store, tmp_path, run_in_thread, pause=pause)
        for _ in range(4):
            nursery.start_soon(read_new_snapshot, files, member)
    assert peak == 1
