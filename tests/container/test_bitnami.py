"""The data directory and the findings of a deployment that was written for Bitnami's image."""

import errno
import os
from pathlib import Path

import pytest

from dualmode import start
from dualmode.config.load import load
from dualmode.container import bitnami, data_dir, volumes
from dualmode.errors import StartError
from tests.harness.data_directories import add_data


@pytest.fixture(autouse=True)
def _container(tmp_path, monkeypatch):
    """Imitate a volume at Bitnami's path. It is a bind mount on the same device, and has a space in its name."""
    monkeypatch.chdir(tmp_path)
    volume = Path("bitnami etcd").resolve()
    volume.mkdir()
    escaped = str(volume).replace(" ", r"\040")
    Path("mountinfo").write_text(f"1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 8:1 /volume {escaped} rw - ext4 /dev/a rw\n")
    monkeypatch.setattr(volumes, "_MOUNT_TABLE", tmp_path / "mountinfo")
    monkeypatch.setattr(os.path, "ismount", lambda path: False)
    monkeypatch.setattr(bitnami, "DATA_DIR", volume / "data")
    monkeypatch.setattr(bitnami, "_CONFIG_DIR", tmp_path / "conf")
    monkeypatch.setattr(os, "environ", {"DUALMODE_DEFAULT_DATA_DIR": str(tmp_path / "data/member")})


def chosen_directory():
    return data_dir.select(load("", [], os.environ)).path


def settings():
    return start.choose(load("", [], os.environ)).settings


@pytest.mark.parametrize("empty", ["data", "data/member", "data/member/member", "data/member/lost+found"])
def test_an_empty_default_directory_does_not_hide_the_volume(empty):
    Path(empty).mkdir(parents=True)
    add_data(bitnami.DATA_DIR)
    assert chosen_directory() == settings().data_dir == bitnami.DATA_DIR
    assert bitnami.with_findings(settings(), "", {}).unused_volume is None


def test_data_in_the_default_directory_stays_in_use():
    add_data("data/member")
    assert chosen_directory() == settings().data_dir == Path("data/member").absolute()
    assert bitnami.with_findings(settings(), "", {}).unused_volume == bitnami.DATA_DIR.parent


@pytest.mark.parametrize("cause", ["unreadable", "one level up"])
def test_data_that_the_member_cannot_use_is_not_bypassed(cause, monkeypatch, capsys):
    def refuse(path, listdir=os.listdir):
        if Path(path).name == "member":
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return listdir(path)

    if cause == "unreadable":  # Tests may run as root, which can read anything.
        monkeypatch.setattr(os, "listdir", refuse)
    else:
        add_data("data")
    assert chosen_directory() != bitnami.DATA_DIR
    assert f"ETCD_DATA_DIR={bitnami.DATA_DIR}" in capsys.readouterr().err
    with pytest.raises(StartError):
        settings()


def test_a_configuration_file_is_reported_until_it_is_used():
    assert bitnami.with_findings(settings(), "", {}).ineffective_options == ()
    file = Path("conf/etcd.yaml").absolute()
    file.parent.mkdir()
    file.touch()
    [notice] = bitnami.with_findings(settings(), "", {}).ineffective_options
    assert f"ETCD_CONFIG_FILE={file}" in notice
    assert bitnami.with_findings(settings(), str(file), {}).ineffective_options == ()


def test_a_configuration_file_that_enables_tls_is_used_or_refused():
    file = Path("conf/etcd.yaml").absolute()
    file.parent.mkdir()
    file.write_text("client-transport-security: {auto-tls: true}")
    with pytest.raises(StartError, match=f"ETCD_CONFIG_FILE={file}"):
        bitnami.with_findings(settings(), "", {})
    assert bitnami.with_findings(settings(), str(file), {}).ineffective_options == ()


def test_the_root_password_comes_from_its_file_or_else_from_its_variable():
    def password(**environ):
        found = bitnami.with_findings(settings(), "", environ).root_password
        return found and found.password

    assert password(ETCD_ROOT_PASSWORD="", ETCD_ROOT_PASSWORD_FILE="") is None
    assert password(ETCD_ROOT_PASSWORD="given") == "given"
    with pytest.raises(StartError, match=r"cannot read .* ETCD_ROOT_PASSWORD_FILE"):
        password(ETCD_ROOT_PASSWORD="given", ETCD_ROOT_PASSWORD_FILE="file")
    Path("file").write_text("\n")
    with pytest.raises(StartError, match="is empty"):
        password(ETCD_ROOT_PASSWORD_FILE="file")
    Path("file").write_text(" two words\r\n")
    assert password(ETCD_ROOT_PASSWORD="given", ETCD_ROOT_PASSWORD_FILE="file") == " two words"
