"""A member's store directories, in every state in which a crash can leave them."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.directory import store_directories
from dualmode.raft import HardState
from dualmode.storage.backend import Backend
from dualmode.storage.engines.choice import MAIN_FILES, engine_of
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import WriteAheadLog
from tests.storage.wal.disk import no_space_error

INDEX = 0x1F


def make_store(directory: Path, applied_index: int) -> None:
    backend = Backend.open(directory)
    store = Store(backend)
    store.begin_batch()
    store.end_batch(applied_index, 1)
    backend.flush()
    backend.close()


def applied_index(directory: Path) -> int:
    backend = Backend.open(directory)
    try:
        return Store(backend).applied_index
    finally:
        backend.close()


@pytest.fixture
def member_dir(tmp_path: Path) -> Path:
    """A member with a log, and a store that has applied up to 5."""
    WriteAheadLog.create(tmp_path / "wal", b"").close()
    make_store(tmp_path / "store", 5)
    return tmp_path


def record_snapshot(member_dir: Path, index: int = INDEX) -> None:
    """Record in the log that the snapshot is to be installed."""
    wal, _ = WriteAheadLog.open(member_dir / "wal")
    wal.save_snapshot(index, 2, b"")
    wal.append([], HardState(2, 0, index))
    wal.sync()
    wal.close()


def test_a_store_install_that_lacked_space_succeeds_on_retry(member_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`take` renames a store received from the leader to its final name. `refuse` raises ENOSPC."""
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    for name in ("rename", "fsync"):
        with monkeypatch.context() as patched:
            patched.setattr(os, name, refuse)
            with pytest.raises(NoSpaceError):
                store_directories.take(member_dir, INDEX)
    assert applied_index(store_directories.take(member_dir, INDEX)) == INDEX


def refuse(*_: object) -> None:
    raise no_space_error()


def selected_at_start(member_dir: Path) -> tuple[Path, int]:
    """Return the (directory, applied index) that a start selects, and check that a second start agrees."""
    found = store_directories.select(member_dir, member_dir / "wal")
    store_directories.remove_unused(member_dir)
    assert store_directories.select(member_dir, member_dir / "wal") == found
    assert {path.name for path in member_dir.iterdir()} == {"wal", found.name}
    return found, applied_index(found)


def test_without_a_snapshot_a_start_selects_the_original_store(member_dir: Path) -> None:
    """`selected_at_start` returns the store's directory and applied index, which is 5 in the fixture."""
    assert selected_at_start(member_dir) == (member_dir / "store", 5)


def test_a_start_deletes_a_partially_loaded_snapshot_store(member_dir: Path) -> None:
    """`selected_at_start` runs the startup cleanup, and asserts that only the WAL and the returned store remain.

    The fixture's original store has applied index 5.
    """
    make_store(store_directories.loading(member_dir), INDEX)
    assert selected_at_start(member_dir) == (member_dir / "store", 5)


@pytest.mark.slow
def test_a_start_deletes_a_received_store_without_a_snapshot_record_in_the_wal(member_dir: Path) -> None:
    """`selected_at_start` runs the startup cleanup, and asserts that only the WAL and the returned store remain.

    The fixture's original store has applied index 5.
    """
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    assert selected_at_start(member_dir) == (member_dir / "store", 5)


def test_a_partially_written_snapshot_record_is_ignored(member_dir: Path) -> None:
    """The crash came after the snapshot record was written but before its index was committed."""
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    wal, _ = WriteAheadLog.open(member_dir / "wal")
    wal.save_snapshot(INDEX, 2, b"")
    wal.sync()
    wal.close()
    assert selected_at_start(member_dir) == (member_dir / "store", 5)


def test_a_start_installs_a_received_store_with_a_snapshot_record_in_the_wal(member_dir: Path) -> None:
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    record_snapshot(member_dir)
    assert selected_at_start(member_dir) == (member_dir / f"store-{INDEX:016x}", INDEX)


@pytest.mark.slow
def test_a_start_installs_the_newest_received_store_that_has_a_snapshot_record(member_dir: Path) -> None:
    for index in (8, INDEX, 0x30):
        make_store(store_directories.incoming(member_dir, index), index)
    record_snapshot(member_dir, 8)
    record_snapshot(member_dir, INDEX)
    assert selected_at_start(member_dir) == (member_dir / f"store-{INDEX:016x}", INDEX)


def test_the_former_store_is_removed_after_an_install(member_dir: Path) -> None:
    """`take` installs the received store. `selected_at_start` asserts that a start leaves no other store."""
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    record_snapshot(member_dir)
    assert store_directories.take(member_dir, INDEX) == member_dir / f"store-{INDEX:016x}"
    assert (member_dir / "store").exists()  # the crash came before it was removed
    assert selected_at_start(member_dir) == (member_dir / f"store-{INDEX:016x}", INDEX)


def test_a_start_finishes_deleting_a_half_deleted_former_store(member_dir: Path) -> None:
    """`take` installs the received store. `selected_at_start` asserts that a start leaves no other store."""
    make_store(store_directories.incoming(member_dir, INDEX), INDEX)
    record_snapshot(member_dir)
    store_directories.take(member_dir, INDEX)
    (member_dir / "store" / MAIN_FILES[engine_of(member_dir / "store")]).unlink()
    assert selected_at_start(member_dir) == (member_dir / f"store-{INDEX:016x}", INDEX)


def test_a_start_selects_the_later_of_two_installed_snapshots(member_dir: Path) -> None:
    for index in (INDEX, 0x40):
        make_store(store_directories.incoming(member_dir, index), index)
        record_snapshot(member_dir, index)
        store_directories.take(member_dir, index)
    assert selected_at_start(member_dir) == (member_dir / f"store-{0x40:016x}", 0x40)


def test_an_old_snapshot_does_not_replace_a_newer_store(member_dir: Path) -> None:
    """The snapshot is at index 3, and the fixture's store has applied index 5."""
    make_store(store_directories.incoming(member_dir, 3), 3)
    record_snapshot(member_dir, 3)
    assert selected_at_start(member_dir) == (member_dir / "store", 5)


def test_received_stores_are_deleted_only_up_to_the_given_index(member_dir: Path) -> None:
    for index in (3, 5, 9):
        store_directories.incoming(member_dir, index).mkdir()
    store_directories.drop_older(member_dir, 5)
    assert not store_directories.incoming(member_dir, 3).exists()
    assert not store_directories.incoming(member_dir, 5).exists()
    assert store_directories.incoming(member_dir, 9).exists()


@pytest.mark.parametrize("name", ["store-backup", "store.incoming-old", "store-1f", "store-000000000000001f.bak"])
def test_an_unrelated_directory_is_left_untouched(member_dir: Path, name: str) -> None:
    (member_dir / name).mkdir()
    assert store_directories.select(member_dir, member_dir / "wal") == member_dir / "store"
    store_directories.remove_unused(member_dir)
    assert (member_dir / name).exists()


def test_a_missing_store_cannot_be_installed(member_dir: Path) -> None:
    with pytest.raises(StorageError, match="cannot install the snapshot"):
        store_directories.take(member_dir, INDEX)


def test_only_incoming_stores_above_the_accepted_one_are_dropped_and_never_half(tmp_path, monkeypatch) -> None:
    """A directory with the name of an incoming store is taken for complete when its snapshot arrives again."""
    stores = [store_directories.incoming(tmp_path, index) for index in (INDEX - 1, INDEX, INDEX + 1)]
    for directory in (*stores, store_directories.loading(tmp_path)):
        (directory / "file").mkdir(parents=True)

    def fail(path, ignore_errors=False, rmtree=shutil.rmtree):
        if not ignore_errors:
            raise OSError
        rmtree(path, ignore_errors)

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", fail)
        with pytest.raises(OSError):
            store_directories.drop_newer(tmp_path, INDEX)
    assert [directory.exists() for directory in stores] == [True, True, False]
    stores[2].mkdir()
    store_directories.drop_newer(tmp_path, INDEX)
    assert sorted(tmp_path.iterdir()) == stores[:2]
