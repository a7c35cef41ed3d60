"""A member recognises a copy of its files, and never takes its own files for one."""

import os
import shutil

import pytest

from dualmode.member.directory.origin_record import NAME, confirm, is_copy
from dualmode.runtime import platform
from tests.member.directory.creation_times import needs_creation_times, wait_for_later_creation_times

pytestmark = needs_creation_times


@pytest.fixture
def member_dir(tmp_path):
    (directory := tmp_path / "member").mkdir()
    confirm(directory)
    wait_for_later_creation_times()
    return directory


def test_a_copy_is_one_until_it_is_confirmed_even_at_the_same_path(member_dir, tmp_path):
    copy = shutil.copytree(member_dir, tmp_path / "copy")
    shutil.rmtree(member_dir)
    shutil.copytree(copy, member_dir)
    assert is_copy(member_dir)
    confirm(member_dir)
    assert not is_copy(member_dir)


def test_older_files_that_overwrite_the_current_ones_are_a_copy(member_dir):
    older = (member_dir / NAME).read_bytes()
    confirm(member_dir)
    (member_dir / NAME).write_bytes(older)
    assert is_copy(member_dir)


def test_new_permissions_times_and_paths_make_no_copy(member_dir, tmp_path):
    (member_dir / NAME).chmod(0o660)
    os.utime(member_dir / NAME, (0, 0))
    assert not is_copy(member_dir.rename(tmp_path / "moved"))


@pytest.mark.parametrize("is_confirmed_there", [False, True])
def test_a_mount_without_creation_times_makes_no_copy(member_dir, monkeypatch, is_confirmed_there):
    monkeypatch.setattr(platform, "creation_time_ns", lambda descriptor: 0)
    if is_confirmed_there:
        confirm(member_dir)
        monkeypatch.undo()
    assert not is_copy(member_dir)


def test_a_damaged_or_missing_record_is_no_evidence(member_dir):
    path = member_dir / NAME
    path.write_text(path.read_text().replace('"createdAt": ', '"createdAt": 1'))
    assert not is_copy(member_dir)
    path.unlink()
    assert not is_copy(member_dir)
