"""What a member has open, at its end."""

from pathlib import Path

import pytest

from dualmode.errors import StorageError
from dualmode.member.replica import store_directories
from dualmode.member.replica.open_member import open_member
from dualmode.storage.backend import Backend
from tests.member.conftest import BOOTSTRAP


def test_who_took_a_snapshot_closes_the_store_it_has_now(tmp_path: Path) -> None:
    opened = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    former = opened.store.backend
    store_directories.incoming(tmp_path, 7).mkdir()
    opened.store.replace_backend(Backend.open(store_directories.take(tmp_path, 7)))
    former.close()
    opened.store.begin_pass()
    opened.store.bucket_put(b"test", b"key", b"value")
    opened.store.end_pass(1, 1)
    opened.close()
    again = open_member(tmp_path, tmp_path / "wal", BOOTSTRAP)
    assert again.store.bucket_get(b"test", b"key") == b"value"
    again.close()


def test_a_member_whose_log_is_not_there_does_not_begin_anew(tmp_path: Path) -> None:
    """Its disk is not mounted, say; and it was killed, so its store has nothing of what the log has."""
    (tmp_path / "member").mkdir()
    open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP).close()
    (tmp_path / "wal").rename(tmp_path / "elsewhere")
    for there_is_a_folder in (False, True):
        if there_is_a_folder:
            (tmp_path / "wal").mkdir()
        with pytest.raises(StorageError, match="is the disk of the log mounted"):
            open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP)
        assert not (tmp_path / "wal").exists() or not list((tmp_path / "wal").iterdir())
    (tmp_path / "wal").rmdir()
    (tmp_path / "elsewhere").rename(tmp_path / "wal")
    open_member(tmp_path / "member", tmp_path / "wal", BOOTSTRAP).close()
