"""A new member accepts a WAL directory that is the top of a mounted volume."""

import shutil
from pathlib import Path

import pytest

import dualmode
from dualmode.errors import StorageError
from dualmode.storage.wal import WriteAheadLog


@pytest.mark.slow
@pytest.mark.parametrize("place", ["volume", "data/member/wal"])
def test_a_member_starts_and_restarts_on_a_new_volume(tmp_path: Path, place: str) -> None:
    (tmp_path / place / "lost+found").mkdir(parents=True)
    for version in (1, 2):
        with dualmode.Member(data_dir=tmp_path / "data", wal_dir=tmp_path / place) as member, member.client() as etcd:
            etcd.put("key", "value")
            assert etcd.get("key").version == version
    assert (tmp_path / place / "lost+found").is_dir()


def test_creating_a_wal_reuses_the_mount_point_and_discards_an_interrupted_attempt(tmp_path: Path) -> None:
    """A crashed creation leaves .staging.tmp, here with the metadata "old". The directory's inode must not change."""
    WriteAheadLog.create(tmp_path / "other", b"old", 0).close()
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    shutil.move(tmp_path / "other", volume / ".staging.tmp")
    inode = volume.stat().st_ino
    WriteAheadLog.create(volume, b"new", 0).close()
    log, recovered = WriteAheadLog.open(volume, segment_bytes=4096)
    log.close()
    assert (recovered.metadata, volume.stat().st_ino) == (b"new", inode)


def test_a_wal_is_not_created_in_a_directory_with_other_files(tmp_path: Path) -> None:
    (tmp_path / "synced").touch()  # the error lists this file name
    with pytest.raises(StorageError, match="it has synced"):
        WriteAheadLog.create(tmp_path, b"new", 0)
    assert [file.name for file in tmp_path.iterdir()] == ["synced"]
