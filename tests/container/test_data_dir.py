"""A volume on which etcd's image would keep the data is used, or the member says why not."""

import errno
import os
from pathlib import Path

import pytest

from dualmode import start
from dualmode.config.load import load
from dualmode.container import data_dir
from dualmode.errors import StartError
from tests.harness.data_directories import add_data


@pytest.fixture
def volume(tmp_path, monkeypatch):
    """Imitate a container with a volume at etcd's working directory, and return that."""
    volume = tmp_path / "etcd"
    volume.mkdir()
    monkeypatch.chdir("/")
    monkeypatch.setattr(data_dir, "_ETCD_WORKING_DIRECTORY", volume)
    monkeypatch.setattr(os.path, "ismount", lambda path: path == volume)
    monkeypatch.setattr(os, "environ", {"DUALMODE_DEFAULT_DATA_DIR": str(tmp_path / "default")})
    return volume


def refuse_directories(monkeypatch, number=errno.EACCES):
    def refuse(path, *_):
        raise OSError(number, os.strerror(number), str(path))

    monkeypatch.setattr(os, "mkdir", refuse)  # Tests may run as root, which can write anywhere.


def select(*flags):
    """Return the entry point's choice, with which the start must agree."""
    choice = data_dir.select(load("", flags, os.environ))
    assert start.choose(load("", flags, os.environ)).settings.data_dir.absolute() == choice.path
    return choice


def test_a_member_without_data_uses_the_volume(volume):
    assert select() == (volume / "default.etcd", ())


@pytest.mark.parametrize("number", [errno.EACCES, errno.ENOSPC])
def test_a_member_without_data_does_not_start_beside_a_volume_that_it_cannot_use(volume, monkeypatch, number):
    refuse_directories(monkeypatch, number)
    with pytest.raises(StartError, match=f"{volume}.*{os.strerror(number)}.*--data-dir"):
        select()
    assert select(f"--data-dir={volume.parent}/default") == (volume.parent / "default", ())


@pytest.mark.parametrize("is_writable", [True, False])
def test_existing_data_stays_in_use_with_a_warning(volume, monkeypatch, is_writable):
    add_data(volume.parent / "default")
    if not is_writable:
        refuse_directories(monkeypatch)
    path, [notice] = select()
    assert path == volume.parent / "default"
    assert f"the volume at {volume} is not used" in notice


def test_a_read_only_volume_is_not_meant_for_data(volume, monkeypatch):
    refuse_directories(monkeypatch, errno.EROFS)
    assert select() == (volume.parent / "default", ())


def test_another_working_directory_may_be_mounted_for_other_files(volume, monkeypatch):
    monkeypatch.chdir(volume)
    monkeypatch.setattr(data_dir, "_ETCD_WORKING_DIRECTORY", Path("/elsewhere"))
    refuse_directories(monkeypatch)
    path, [notice] = select()
    assert path == volume.parent / "default"
    assert "Permission denied" in notice
