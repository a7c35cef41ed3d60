"""Opening a member's data directory: what is refused, and that a refusal destroys nothing."""

import os
import shutil
from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import CorruptionError, StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.offline.copying import copy_member
from dualmode.member.offline.exporting import export_member
from dualmode.member.state.cluster.conf_changes import remove_change
from dualmode.member.state.cluster.membership import Membership
from dualmode.raft import Entry, EntryType
from dualmode.storage.backend import Backend
from dualmode.storage.engines.choice import MAIN_FILES, engine_of
from dualmode.storage.failures import CORRUPTION_MARKER
from tests.member.cluster.group import URLS
from tests.member.harness import BOOTSTRAP, running_member, submit

#: Large enough to be stored in a blob file.
VALUE = b"v" * 20_000


@pytest.mark.slow
def test_closing_after_a_snapshot_install_closes_the_new_store(tmp_path: Path) -> None:
    """The row survives the reopening only if `close` flushed the store that replaced the original one."""
    opened = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    former = opened.store.backend
    store_directories.incoming(tmp_path, 1).mkdir()
    opened.store.replace_backend(Backend.open(store_directories.take(tmp_path, 1)))
    former.close()
    opened.store.begin_batch()
    opened.store.bucket_put(b"test", b"key", b"value")
    opened.store.end_batch(1, 1)
    opened.close()
    again = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    assert again.store.bucket_get(b"test", b"key") == b"value"
    again.close()


def test_a_member_with_a_missing_log_does_not_bootstrap_again(tmp_path: Path) -> None:
    """For example, the log's disk is not mounted, and after a kill the store lacks the log's entries."""
    (tmp_path / "member").mkdir()
    open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP).close()
    (tmp_path / "wal").rename(tmp_path / "elsewhere")
    for directory_exists in (False, True):
        if directory_exists:
            (tmp_path / "wal").mkdir()
        with pytest.raises(StorageError, match="the log's disk is mounted"):
            open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP)
        assert not (tmp_path / "wal").exists() or not list((tmp_path / "wal").iterdir())
    (tmp_path / "wal").rmdir()
    (tmp_path / "elsewhere").rename(tmp_path / "wal")
    open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP).close()


async def run_once(data_dir: Path) -> Path:
    """Write a key to a new member, stop it and return its member directory."""
    async with running_member(data_dir) as member:
        await submit(member, pb.PutRequest(key=b"first"))  # a start reads the first record
        await submit(member, pb.PutRequest(key=b"key", value=VALUE))
    return data_dir / "member"


def assert_refused_twice(member_dir: Path, message: str) -> None:
    def data_files() -> dict[Path, int]:
        return {path: path.stat().st_size for pattern in ("*/*.sst", "wal/*") for path in member_dir.glob(pattern)}

    before = data_files()
    for _ in range(2):
        with pytest.raises(CorruptionError, match=message):
            open_member(member_dir, member_dir / "wal", BOOTSTRAP)
        assert data_files() == before


async def test_a_member_whose_store_is_missing_refuses_to_start_instead_of_creating_an_empty_one(
    tmp_path: Path,
) -> None:
    member_dir = await run_once(tmp_path)
    engine = engine_of(member_dir / "store")
    (member_dir / "store" / MAIN_FILES[engine]).unlink()
    assert_refused_twice(member_dir, "CURRENT: the file is missing" if engine == "rocksdb" else "the store is missing")
    shutil.rmtree(member_dir / "store")
    assert_refused_twice(member_dir, "the store is missing")
    assert not (member_dir / "store").exists()


def test_a_first_start_that_was_killed_before_it_created_the_store_is_repeated(tmp_path: Path) -> None:
    open_member(tmp_path, tmp_path / "wal", BOOTSTRAP).close()
    shutil.rmtree(tmp_path / "store")
    opened = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    assert opened.raft_storage.last_index() == 1
    opened.close()


@pytest.mark.rocksdb
def test_a_restored_store_is_not_rolled_back_by_a_truncated_manifest(tmp_path: Path) -> None:
    """Truncating RocksDB's MANIFEST empties the store, and the WAL cannot replay restored data, so the start fails."""
    opened = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    (manifest,) = (tmp_path / "store").glob("MANIFEST-*")
    empty_bytes = manifest.stat().st_size
    opened.store.begin_batch()
    opened.store.put(b"restored", b"not in the log")
    opened.store.end_batch(1, 1)
    opened.wal.save_snapshot(1, 1, b"\x08\x01")
    opened.close()
    os.truncate(manifest, empty_bytes)
    assert_refused_twice(tmp_path, "the store ends at entry 0 but had reached entry 1")


async def test_the_previous_store_is_not_deleted_if_the_newest_store_directory_fails_to_open(tmp_path: Path) -> None:
    """The empty directory looks like the store of a snapshot at index 2.

    The helper checks that no data file changes.
    """
    member_dir = await run_once(tmp_path)
    (member_dir / f"store-{2:016x}").mkdir()
    assert_refused_twice(member_dir, "the store is missing")


@pytest.mark.slow
async def test_corruption_stops_the_member_and_later_starts_until_the_file_is_restored(tmp_path: Path) -> None:
    member_dir = await run_once(tmp_path)
    (blob,) = (member_dir / "store").glob("*.blob")
    intact = blob.read_bytes()
    middle = len(intact) // 2
    blob.write_bytes(intact[:middle] + bytes([intact[middle] ^ 1]) + intact[middle + 1 :])

    async def read_and_wait() -> None:
        async with running_member(tmp_path) as member:
            with pytest.raises(CorruptionError):
                member.store.get(b"key")
            await trio.sleep(30)

    with pytest.RaisesGroup(CorruptionError, flatten_subgroups=True):
        await read_and_wait()
    assert_refused_twice(member_dir, "restore the newest backup")
    blob.write_bytes(intact)
    async with running_member(tmp_path) as member:
        assert VALUE in (member.store.get(b"key") or b"")
    assert not (member_dir / "store" / CORRUPTION_MARKER).exists()


@pytest.mark.slow
def test_a_member_that_lost_acknowledged_entries_starts_only_with_force_new_cluster(tmp_path: Path) -> None:
    member_dir, bootstrap = tmp_path / "member", Bootstrap("one", URLS, "token")
    member_dir.mkdir()
    opened = open_member(member_dir, member_dir / "wal", bootstrap)
    opened.wal.append([Entry(term=1, index=4, data=b"acknowledged")])
    opened.wal.sync()
    opened.close()
    (segment,) = (member_dir / "wal").glob("*.wal")
    os.truncate(segment, segment.read_bytes().index(b"acknowledged"))
    with pytest.raises(CorruptionError, match="remove it and add it again") as caught:
        open_member(member_dir, member_dir / "wal", bootstrap)
    assert "delete" not in str(caught.value)
    with pytest.raises(CorruptionError, match="was synced up to"):
        copy_member(member_dir, member_dir / "wal", tmp_path / "copy")
    opened = open_member(member_dir, member_dir / "wal", bootstrap, URLS["one"])
    opened.close()
    assert [entry.type for entry in opened.raft_storage.entries(4, 6)] == [EntryType.CONF_CHANGE] * 2


@pytest.mark.slow
@pytest.mark.parametrize("is_applied", [False, True])
async def test_force_new_cluster_is_refused_on_a_removed_member_but_its_data_can_be_exported(
    tmp_path: Path, is_applied: bool
) -> None:
    member_dir = await run_once(tmp_path / "data")
    opened = open_member(member_dir, member_dir / "wal", BOOTSTRAP)
    index, term = opened.wal.last_index + 1, opened.store.applied_term
    removal = Entry(EntryType.CONF_CHANGE, term, index, remove_change(0, opened.member_id).encode())
    opened.wal.append([removal], (term, 0, index))
    opened.wal.sync()
    if is_applied:
        opened.store.begin_batch()
        Membership(opened.store).remove(opened.member_id)
        opened.store.end_batch(index, term)
    opened.close()
    before = {path: path.read_bytes() for path in (member_dir / "wal").iterdir()}
    with pytest.raises(StartError, match="dualmode snapshot export"):
        open_member(member_dir, member_dir / "wal", BOOTSTRAP, ("http://localhost:2380",))
    assert {path: path.read_bytes() for path in (member_dir / "wal").iterdir()} == before
    assert export_member(member_dir, member_dir / "wal", tmp_path / "out.db", lambda *_: None).revision == 3
