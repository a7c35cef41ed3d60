"""What the preview of a restore says is lost, in a cluster that was restored before."""

import re

import pytest

from tests.member.restore.sites import enable_authentication

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("point", [2, 4])
def test_the_writes_since_an_earlier_restore_are_named_although_they_are_backed_up(site, tmp_path, point):
    site.run("backup", "take", backups := tmp_path / "backups")
    site.run("restore", backups, "--to", 3, "--apply")
    site.put({"later": "1", "last": "1"})
    name, revision = re.match(r"(\S+): revision (\d+)", site.run("backup", "take", backups)).groups()
    preview = site.run("restore", backups, "--to", point)
    assert "loses every write that is not in that state" in preview
    assert f"the writes in other backups, up to revision {revision} in {name}" in preview
    assert ("the 2 backed-up revisions up to 4" in preview) == (point == 2)
    newest = site.run("restore", backups)
    assert "That includes" not in newest
    assert "written since" not in newest


def test_the_preview_of_an_undo_counts_the_writes_since_the_restore(site, tmp_path):
    site.restore("--apply")
    site.run("snapshot", "save", "--replaced=4", file := tmp_path / "replaced.db")
    assert "written since" not in site.run("restore", file)
    site.put({"later": "1", "last": "1"})
    assert "includes the 2 revisions written since" in site.run("restore", file)


def test_the_users_of_the_backup_are_described_only_if_they_are_restored(site, tmp_path):
    enable_authentication(site.client, "secret")
    site.run("backup", "take", backups := tmp_path / "backups", login := "--user=root:secret")
    assert "Users and roles are those of" not in site.run("restore", backups, "--to", 2, login)
    assert "Users and roles are those of" in site.run("restore", backups, "--to", 2, login, "--restore-users")
