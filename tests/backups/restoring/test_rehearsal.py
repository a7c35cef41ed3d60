"""`backup prepare --dry-run` fails whenever the real command would, and says what the choice loses."""

from __future__ import annotations

import errno
import os
import re
import shlex
import shutil
import tempfile
from copy import copy

import pytest

pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

import pyrage

from dualmode.backups.format.names import SourceHealth
from dualmode.backups.planning.points import format_time
from dualmode.runtime import platform
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.mvcc.keyvalue import key_of
from tests.backups.scripted import ScriptedChain, flip_bit


@pytest.mark.parametrize("flags", [(), ("--output", "out.db")])
def test_it_counts_the_keys_and_leaves_nothing(site, tmp_path, monkeypatch, flags):
    monkeypatch.chdir(tmp_path)
    site.write("aba")
    file, files = site.take(), set(tmp_path.rglob("*"))
    assert "2 keys" in site.run("prepare", "--from", file, "--dry-run", *flags)
    assert set(tmp_path.rglob("*")) == files


@pytest.mark.parametrize("fault", ["read-only", "no key", "no directory"])
def test_it_fails_as_the_real_command_does(site, tmp_path, monkeypatch, fault):
    def refuse(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    site.write("ab")
    site.take(recipients=[pyrage.x25519.Identity.generate().to_public()] * (fault == "no key"))
    if fault == "read-only":
        monkeypatch.setattr(tempfile, "mkdtemp", refuse)
    output, status, expected = {
        "read-only": ("out.db", 6, f"{tmp_path}: Read-only"),
        "no key": ("out.db", 1, "--identity"),
        "no directory": ("missing/out.db", 6, "No such file"),
    }[fault]
    for mode in (["--dry-run"], []):
        assert expected in site.run("prepare", "--output", tmp_path / output, *mode, status=status)


def test_without_an_output_the_command_points_to_the_one_that_restores(site):
    site.take()
    assert f"`dualmode restore {site.directory} other`" in site.run("prepare", "--from=other", status=128)


def test_it_leaves_a_running_member_its_space(site, monkeypatch):
    site.write("a")
    site.take()
    monkeypatch.setattr(platform, "disk_status", lambda _: os.statvfs_result((1, 1, 10**9, 0, 10**7, 0, 0, 0, 0, 255)))
    assert "--reserve-bytes" in site.run("prepare", "--dry-run", status=1)
    site.run("prepare", "--dry-run", f"--reserve-bytes={10**7 - 1}", status=1)  # The unwritten rows count.
    site.run("prepare", "--dry-run", "--reserve-bytes=0")
    site.prepare("--reserve-bytes=20000000", status=1)
    site.prepare()


def test_a_time_that_no_chain_covers_leads_to_the_revision(site):
    site.write("a")
    site.take()
    site.write("bc")
    site.now += 60
    choice = ("--dry-run", "--to", format_time(site.now))
    site.write("x")
    assert "take a backup" in site.run("prepare", *choice)
    assert "take a backup" in site.run("prepare", "--dry-run", "--to", 4, status=1)
    site.take()
    assert "revisions 3 to 5" in site.run("prepare", *choice)
    site.prepare("--to", 4)
    assert site.restored() == "abc"


@pytest.mark.parametrize("is_continuous", [False, True])
def test_a_time_whose_state_is_known_has_no_warning(site, is_continuous):
    site.write("a")
    chain = site.begin_chain()
    site.write("bc" * is_continuous, chain)
    time = site.now + (-1 if is_continuous else 1)
    site.take()
    assert "warning" not in site.run("prepare", "--dry-run", "--to", format_time(time))


def rehearse(site, *flags):
    return site.run("prepare", "--dry-run", "--output", site.directory.with_name("out.db"), *flags)


def repeated(site, rehearsal):
    """Run the command that a dry run has printed, and return its output."""
    [command] = re.findall("To carry this out, run `dualmode backup prepare (.*)`", rehearsal)
    source, *flags = shlex.split(command)
    return site.run("prepare", *flags, source=source)


def written(site):
    """Return the letters in the file that was rehearsed."""
    with open_mapped(site.directory.with_name("out.db")) as mapped:
        return b"".join(key_of(value) for _, value in mapped.bbolt.items(b"key")).decode()


def test_its_command_restores_from_the_same_backup_when_a_later_one_has_the_same_revision(site):
    """Deleting a role makes no revision, so only the earlier backup has the role."""
    site.write("a")
    chain = site.begin_chain()
    site.write("b", chain)
    chain.upload()
    later = site.take()
    rehearsal = rehearse(site, "--to", "3s ago")
    assert f"from {chain.backup.name} and its changes" in rehearsal
    by_revision = site.run("prepare", "--dry-run", "--to", 3)
    assert f"from {later.name}" in by_revision
    assert f"--to {chain.backup.name}@3`" in by_revision
    site.write("c", chain)
    site.take()
    assert f"from {chain.backup.name} and its changes" in repeated(site, rehearsal)
    assert written(site) == "ab"


@pytest.mark.parametrize("source", ["location", "file", "other location"])
@pytest.mark.parametrize("revision", [3, 4])
def test_its_command_keeps_the_source_and_the_other_flags(site, tmp_path, source, revision):
    site.write("abc")
    file, output = site.take(), tmp_path / "an output.db"
    flags = {"location": (), "file": ("--from", tmp_path / "saved"), "other location": ("--from", tmp_path / "copy")}
    shutil.copy(file, tmp_path / "saved")
    shutil.copytree(site.directory, tmp_path / "copy")
    rehearsal = site.run("prepare", "--dry-run", "--to", revision, "--output", output, *flags[source])
    assert f"Prepared {output}: {revision - 1} keys" in repeated(site, rehearsal)


def test_its_command_for_the_newest_state_includes_later_writes(site):
    site.write("a")
    chain = site.begin_chain()
    rehearsal = rehearse(site)
    site.write("b", chain)
    repeated(site, rehearsal)
    assert written(site) == "ab"


def test_a_revision_of_a_named_backup_is_never_taken_from_another(site):
    site.write("a")
    first = site.take()
    site.write("b")
    site.take()
    assert "does not lead to revision 3" in site.prepare("--to", f"{first.name}@3", status=1)
    for suffix in ("@", "@0", "@x", "@-1"):
        assert "a revision after @" in site.prepare("--to", first.name + suffix, status=1)


def test_its_command_outlasts_a_later_backup_if_it_has_joined_changes_to_a_backup_by_hand(site):
    site.write("a")
    chain = site.begin_chain()
    site.write("b", chain)
    by_hand = site.take()
    site.write("cd", chain)
    rehearsal = rehearse(site, "--to", 4)
    site.take()
    assert f"from {by_hand.name} and its changes" in repeated(site, rehearsal)
    assert written(site) == "abc"


@pytest.mark.parametrize("health", [SourceHealth.SOUND, SourceHealth.ISOLATED])
def test_its_command_takes_the_same_way_around_a_damaged_backup(site, health):
    site.write("a")
    first = ScriptedChain(site, site.take(health))
    site.write("b", first)
    second = site.begin_chain()
    site.write("cd", second)
    flip_bit(second.backup)
    rehearsal = rehearse(site, "--to", 4)
    assert f"from {first.backup.name} and its changes" in repeated(site, rehearsal)
    assert written(site) == "abc"


def test_a_named_backup_is_not_joined_to_changes_with_another_past(site):
    site.write("a")
    wiped, chain = copy(site.cluster), site.begin_chain()
    site.write("bcd", chain)
    site.cluster = wiped
    site.write("x")
    other = site.take(SourceHealth.ISOLATED)
    assert "does not lead to revision 4" in site.prepare("--to", f"{other.name}@4", status=1)
