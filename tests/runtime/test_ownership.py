"""Messages about files that belong to another user."""

import errno
import os

import pytest

from dualmode.errors import StartError
from dualmode.main import main
from dualmode.runtime.ownership import permission_advice, root_warning


def denied(path):
    return PermissionError(errno.EACCES, "Permission denied", str(path))


@pytest.mark.parametrize(
    "arguments",
    [["member", "--data-dir"], ["backup", "list"]],
    ids=["a start", "a tool"],
)
def test_a_permission_error_names_the_user_the_owner_and_the_remedy(tmp_path, monkeypatch, capsys, arguments):
    def refuse(path):
        raise denied(path)

    status = tmp_path.stat()
    with monkeypatch.context() as patch:  # Tests may run as root, which can read anything.
        patch.setattr(os, "geteuid", lambda: 54321)
        patch.setattr(os, "listdir", refuse)
        patch.setattr(os, "scandir", refuse)
        assert main([*arguments, str(tmp_path)], {}) != 0
    message = capsys.readouterr().err
    assert f"user 54321:{os.getegid()}, and {tmp_path} belongs to {status.st_uid}:{status.st_gid}" in message
    assert "chown -R 54321:" in message


def test_the_advice_names_the_directory_in_which_a_file_cannot_be_created(tmp_path):
    assert f"{tmp_path} belongs to" in permission_advice(denied(tmp_path / "new" / "file"))
    assert "chmod" in permission_advice(denied(tmp_path))


def test_a_system_directory_keeps_its_owner(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    advice = permission_advice(denied("/var/log/dualmode-absent.log"))
    assert "chown" not in advice
    assert "install -d -o 54321" in advice


@pytest.mark.parametrize("error", [StartError("no"), PermissionError("no file"), OSError(errno.ENOENT, "missing", "a")])
def test_other_errors_get_no_advice(error):
    assert permission_advice(error) == ""


def test_only_root_is_warned_and_only_of_another_users_directory(tmp_path, monkeypatch):
    if os.geteuid() == 0:
        os.chown(tmp_path, 999, 999)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert f"chown -R {tmp_path.stat().st_uid}:" in root_warning(tmp_path / "member")
    assert root_warning(tmp_path.parents[-1]) == ""
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    assert root_warning(tmp_path / "member") == ""
