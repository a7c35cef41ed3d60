"""A restore never has authentication disabled for keys that were written while it was enabled."""

from __future__ import annotations

import re
import shlex

import pytest

import dualmode
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.restoring.past import Past
from dualmode.main import main
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.mvcc.keyvalue import key_of
from tests.backups.commands import run_backup
from tests.harness.backup_job import running_job, wait_for_revision

pytestmark = pytest.mark.slow
ROOT = "--user=root:secret"


def ctl(member, *commands):
    for command in commands:
        assert main(["ctl", "--endpoints", member.url, ROOT, *shlex.split(command)], {}) == 0


def newest_state(location):
    """Return the keys that a restore would have, and whether it would have authentication enabled."""
    past = Past(open_location(str(location)), None)
    with past, past.file(past.find(None)) as path, open_mapped(path) as mapped:
        keys = {key_of(value) for _, value in mapped.bbolt.items(b"key") if value}
        return keys, dict(mapped.bbolt.items(b"auth")).get(b"authEnabled") == b"\x01"


def test_keys_that_were_written_under_authentication_are_restored_with_it(tmp_path):
    with dualmode.Member() as member, running_job(tmp_path, member.url, ROOT):
        ctl(member, "user add root:secret", "put public 1")
        wait_for_revision(tmp_path, 2)
        ctl(member, "auth enable", "put private 1")
        wait_for_revision(tmp_path, 3)
    assert newest_state(tmp_path) == ({b"public", b"private"}, True)


def test_such_keys_are_not_joined_to_an_earlier_backup_without_authentication(tmp_path, capsys):
    backups = tmp_path / "b"
    with dualmode.Member() as member:
        ctl(member, "user add root:secret", "put public 1")
        assert run_backup("take", backups, "--endpoints", member.url) == 0
        ctl(member, "auth enable")
        with running_job(backups, member.url, ROOT):
            ctl(member, "put private 1")
            wait_for_revision(backups, 3)
    max(backups.glob("*.db")).unlink()
    capsys.readouterr()
    assert run_backup("restore", backups, "--data-dir", tmp_path / "open") != 0
    error = capsys.readouterr().err
    assert "written with authentication enabled" in error
    assert not (tmp_path / "open").exists()
    assert run_backup("check", backups, "--read-all") == 1

    restore, undo = (shlex.split(command) for command in re.findall("`dualmode (.*?)`", error))
    with dualmode.Member(await_restore=True) as restored:
        assert main([*restore, "--apply", "--endpoints", restored.url], {}) == 0
        ctl(restored, "auth enable", shlex.join(undo[1:]))
        capsys.readouterr()
        ctl(restored, "get p --prefix --keys-only")
    assert capsys.readouterr().out.split() == ["private", "public"]
