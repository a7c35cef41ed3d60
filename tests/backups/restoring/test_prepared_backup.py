"""Returning a cluster, or some of its keys, to a backup, a revision or a time."""

from __future__ import annotations

import re
import shutil
import time
from types import SimpleNamespace

import pytest

import dualmode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.points import format_time
from dualmode.main import main
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.leases import decode_lease
from tests.backups.commands import prepare_in_location, run_backup
from tests.backups.listing import newest_backup

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Three backups an hour apart, at revisions 4, 7 and 10. The last one is compacted at 9."""
    directory, start = tmp_path_factory.mktemp("source") / "b", time.time() - 4 * 3600
    with dualmode.Member() as member, member.client() as etcd, pytest.MonkeyPatch.context() as patch:

        def ctl(*commands):
            for command in commands:
                assert main(["ctl", "--endpoints", member.url, *command.split()], {}) == 0

        def take(hours):
            patch.setattr(time, "time", lambda: start + hours * 3600)
            assert run_backup("take", directory, "--endpoints", member.url) == 0
            patch.undo()

        ctl("put app/a 1", "put app/b 2", "put other 1")
        take(0)
        with etcd.lease(600) as lease:
            ctl(f"put lock 1 --lease {lease.id:x}")
        ctl("put app/a 3")
        take(1)
        ctl("del --prefix app/", "put other 2", "put other 3", "compaction --physical 9")
        take(2)
        yield SimpleNamespace(directory=directory, start=start, url=member.url)


@pytest.fixture
def backups(source, tmp_path):
    return shutil.copytree(source.directory, tmp_path / "b")


def keys_in(location, data_dir, *flags):
    """Restore the newest backup, back the new cluster up, and return its keys."""
    assert run_backup("restore", location, "--data-dir", data_dir, *flags) == 0
    with dualmode.Member(data_dir=data_dir) as member, member.client() as etcd:
        assert run_backup("take", location, "--endpoints", member.url) == 0, "the new cluster continues the location"
        return {key: found.text for key in ("app/a", "app/b", "other", "lock") if (found := etcd.get(key))}


def test_each_kind_of_point_is_restored_at_a_higher_revision_and_nothing_is_deleted(source, backups, tmp_path, capsys):
    files, revision = set(backups.iterdir()), 10
    choices = [
        ("3", {"app/a": "1", "app/b": "2"}),
        (format_time(source.start + 5400), {"app/a": "3", "app/b": "2", "other": "1"}),
        (next(backups.glob("*-r10.db")).name, {"other": "3"}),
    ]
    for number, (point, keys) in enumerate(choices):
        assert prepare_in_location(backups, "--to", point) == 0
        assert revision < (revision := newest_backup(Directory(backups)).revision) < 10**14
        assert keys_in(backups, tmp_path / str(number)) == keys
    assert files < set(backups.iterdir())
    output = capsys.readouterr()
    assert "That includes the 7 backed-up revisions up to" in output.out
    assert re.findall("warning: ([^,]*)", output.err) == ["the revisions 8 to 10 have no recorded time"]


def test_a_key_whose_lease_the_backup_has_forgotten_still_expires(backups, tmp_path):
    files = set(backups.iterdir())
    assert run_backup("prepare", backups, "--to", "5", "--output", tmp_path / "five.db") == 0
    with open_mapped(tmp_path / "five.db") as mapped:
        assert [decode_lease(value).ttl_seconds for _, value in mapped.bbolt.items(b"lease")] == [60]
    assert set(backups.iterdir()) == files


@pytest.mark.parametrize(
    ("point", "message"),
    [
        ("8", "nearest.*revision 7 of .*; revision 9,"),
        ("11", "nearest.*revision 10 of"),
        ("5h ago", "nearest.*revision 4 of"),
        ("2999-01-01 00:00Z", "in the future"),
        ("20200101T000000Z-r1.db", "has no backup"),
    ],
)
def test_a_point_that_cannot_be_restored_is_an_error(backups, capsys, point, message):
    files = set(backups.iterdir())
    assert prepare_in_location(backups, "--to", point) != 0
    assert re.search(message, capsys.readouterr().err)
    assert set(backups.iterdir()) == files


def test_a_revision_that_two_histories_have_needs_a_choice(member, backups, capsys):
    assert run_backup("take", backups, "--endpoints", member.url) == 1
    assert prepare_in_location(backups, "--to", "2") != 0
    assert "--candidate" in capsys.readouterr().err
    name = next(backups.glob("*-r4.db")).name
    assert prepare_in_location(backups, "--to", "2", "--candidate", name) == 0
    assert f"Chose revision 2, from {name}" in capsys.readouterr().out


def test_a_damaged_backup_is_not_replaced_by_an_older_one(source, backups):
    file = next(backups.glob("*-r7.db"))
    file.write_bytes(file.read_bytes()[:-1] + bytes([file.read_bytes()[-1] ^ 1]))
    assert prepare_in_location(backups, "--to", format_time(source.start + 5400)) != 0


def test_an_encrypted_bucket_is_restored_or_written_to_an_encrypted_file(member, s3, tmp_path):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    secret, key, file = pyrage.x25519.Identity.generate(), tmp_path / "key", tmp_path / "state.db.age"
    key.write_text(str(secret))
    assert run_backup("take", s3.url, "--endpoints", member.url, "--encrypt-for", secret.to_public()) == 0
    assert run_backup("prepare", s3.url, "--identity", key, "--output", file, "--encrypt-for", secret.to_public()) == 0
    assert file.read_bytes().startswith(b"age-encryption")
    with dualmode.Member() as target, target.client() as etcd:
        for source in (s3.url, file):
            etcd.put("a", "a mistake")
            flags = "--apply", "--accept-other-cluster", "--discard-replaced"
            assert main(["restore", str(source), f"--identity={key}", f"--endpoints={target.url}", *flags], {}) == 0
            assert etcd.get("a").text == "1"


def test_changes_finds_a_compacted_deletion_and_undo_brings_the_keys_back(source, backups, capsys):
    ctl, keys = ["ctl", "--endpoints", source.url], ["--prefix", "app/", "--backup", str(backups), "--only-deleted"]
    assert main([*ctl, "undo", *keys], {}) == 0
    assert "changes --backup" in capsys.readouterr().err
    assert main([*ctl, "changes", *keys], {}) == 0
    gap = "revisions 8 to 9 together deleted 2 keys with prefix app/, between .* --to 7\n"
    assert re.match(gap, capsys.readouterr().out)
    assert main([*ctl, "undo", *keys, "--to", "7", "--apply"], {}) == 0
    assert main([*ctl, "get", "--prefix", "app/"], {}) == 0
    assert capsys.readouterr().out.endswith("app/a\n3\napp/b\n2\n")
