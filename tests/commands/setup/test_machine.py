"""What a host file checks on its machine."""

import os
import sys
from pathlib import Path

import pytest

from dualmode.commands.setup.host import machine

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or Path("/proc/self/uid_map").read_text().split()[2] == "1",
    reason="needs root, to change the user",
)


@pytest.mark.parametrize(("place", "is_usable"), [("/bin", True), ("private", False), ("/home/anna/bin", False)])
def test_the_members_user_must_be_able_to_run_this_python(tmp_path, monkeypatch, place, is_usable):
    (tmp_path / "private").mkdir(mode=0o700)
    (tmp_path / "private/true").write_text("#!/bin/sh\n")
    (tmp_path / "private/true").chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / place / "true"))
    if is_usable:
        assert machine.check_python() is None
    else:
        with pytest.raises(ValueError, match="outside /home and /root"):
            machine.check_python()


def test_a_path_is_checked_without_roots_rights(tmp_path):
    (tmp_path / "key").touch(0o600)
    assert [machine.can_access(path, is_written=False) for path in (tmp_path / "key", Path("/etc/passwd"))] == [
        False,
        True,
    ]
    assert [machine.can_access(Path(one, "new/log"), is_written=True) for one in ("/var/log", "/tmp")] == [False, True]
