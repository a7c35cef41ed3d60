"""`backup restore` never uses the revisions of lost writes again."""

from __future__ import annotations

import re

import pytest

import dualmode
from tests.backups.commands import prepare_in_location, run_backup

pytestmark = pytest.mark.slow
LOST_REVISION = 3


def lose_a_write(backups, *flags):
    with dualmode.Member() as member, member.client() as etcd:
        etcd.put("kept", "1")
        assert run_backup("take", backups, "--endpoints", member.url, *flags) == 0
        assert etcd.put("lost", "1").revision == LOST_REVISION


def restored_revisions(capsys):
    return [int(one) for one in re.findall(r"records up to revision (\d+)", capsys.readouterr().err)]


@pytest.mark.parametrize("is_prepared", [False, True])
def test_each_restore_of_a_single_member_passes_the_revisions_of_the_one_before(tmp_path, is_prepared):
    lose_a_write(backups := tmp_path / "b")
    assert not is_prepared or prepare_in_location(backups) == 0
    seen = LOST_REVISION
    for name in ("first", "second"):
        assert run_backup("restore", backups, "--data-dir", tmp_path / name) == 0
        with dualmode.Member(data_dir=tmp_path / name) as member, member.client() as etcd:
            assert etcd.get("kept").mod_revision == 2
            with pytest.raises(dualmode.CompactedError), etcd.watch("lost", from_revision=seen + 1) as watch:
                watch.next(30)
            before, seen = seen, etcd.put("lost", "2").revision
            assert seen > before


def test_several_members_are_refused_with_the_command_that_restores_them(tmp_path, capsys):
    own = ("--name=a", "--initial-advertise-peer-urls=http://a:2380", f"--data-dir={tmp_path / 'a'}")
    assert run_backup("restore", "my backups", *own, "--initial-cluster=a=http://a:2380,b=http://b:2380") != 0
    assert "`dualmode restore 'my backups'`" in capsys.readouterr().err
    assert not (tmp_path / "a").exists()


def test_an_explicit_bump_is_used_as_it_is(tmp_path, capsys):
    lose_a_write(tmp_path / "backups")
    flags = (f"--data-dir={tmp_path / 'a'}", "--bump-revision=100", "--mark-compacted")
    assert run_backup("restore", tmp_path / "backups", *flags) == 0
    assert restored_revisions(capsys) == [102]
