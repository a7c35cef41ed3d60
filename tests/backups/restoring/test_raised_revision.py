"""`backup restore` never uses the revisions of lost writes again."""

from __future__ import annotations

import re
import shlex

import pytest

import dualmode
from dualmode.main import main
from tests.backups.commands import run_backup

pytestmark = pytest.mark.slow
LOST_REVISION = 3


def lose_a_write(backups, *flags):
    with dualmode.Member() as member, member.client() as etcd:
        etcd.put("kept", "1")
        assert run_backup("take", backups, "--endpoints", member.url, *flags) == 0
        assert etcd.put("lost", "1").revision == LOST_REVISION


def restore_one_of_two(source, name, directory, *flags):
    own = (f"--name={name}", f"--initial-advertise-peer-urls=http://{name}:2380", f"--data-dir={directory / name}")
    return run_backup("restore", source, *own, "--initial-cluster=a=http://a:2380,b=http://b:2380", *flags)


def restored_revisions(capsys):
    return [int(one) for one in re.findall(r"records up to revision (\d+)", capsys.readouterr().err)]


@pytest.mark.parametrize("is_prepared", [False, True])
def test_each_restore_of_a_single_member_passes_the_revisions_of_the_one_before(tmp_path, is_prepared):
    lose_a_write(backups := tmp_path / "b")
    assert not is_prepared or run_backup("prepare", backups) == 0
    seen = LOST_REVISION
    for name in ("first", "second"):
        assert run_backup("restore", backups, "--data-dir", tmp_path / name) == 0
        with dualmode.Member(data_dir=tmp_path / name) as member, member.client() as etcd:
            assert etcd.get("kept").mod_revision == 2
            with pytest.raises(dualmode.CompactedError), etcd.watch("lost", from_revision=seen + 1) as watch:
                watch.next(30)
            before, seen = seen, etcd.put("lost", "2").revision
            assert seen > before
            assert not is_prepared or run_backup("confirm", backups, "--endpoints", member.url) == 0


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("advice", ["in place", "read-only", "file"])
def test_several_members_are_refused_with_a_command_that_gives_them_one_revision(
    tmp_path, monkeypatch, capsys, advice, is_encrypted
):
    monkeypatch.chdir(tmp_path)
    source, encrypt, identity = tmp_path / "my backups", (), ()
    if is_encrypted:
        key = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'").x25519.Identity.generate()
        (tmp_path / "key").write_text(str(key))
        encrypt, identity = ("--encrypt-for", key.to_public()), ("--identity", "key")
    lose_a_write(source, *encrypt)
    if advice == "file":
        (source,) = source.glob("*.db*")
    assert restore_one_of_two(source, "a", tmp_path, *identity) != 0
    assert not (tmp_path / "a").exists()
    commands = re.findall(r"`dualmode (.+?)`", capsys.readouterr().err)
    assert main(shlex.split(commands[0 if advice == "in place" else -1]), {}) == 0
    if advice != "in place":
        source = "prepared.db.age" if is_encrypted else "prepared.db"
    assert [restore_one_of_two(source, name, tmp_path, *identity) for name in "ab"] == [0, 0]
    first, second = restored_revisions(capsys)
    assert first == second > 10**9


def test_an_explicit_bump_is_used_as_it_is(tmp_path, capsys):
    lose_a_write(tmp_path / "backups")
    assert restore_one_of_two(tmp_path / "backups", "a", tmp_path, "--bump-revision=100", "--mark-compacted") == 0
    assert restored_revisions(capsys) == [102]
