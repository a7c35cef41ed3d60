"""Preparing and restoring from a single file, from several machines' directories, and more than once."""

from __future__ import annotations

import os
import re
import threading

import pyrage
import pytest

import dualmode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.points import format_time
from dualmode.backups.restoring.change_search import ChangeSearch
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.reader import READ_AHEAD
from dualmode.main import main
from tests.backups.model_cluster import Cluster
from tests.backups.scripted import flip_bit

UNATTENDED = {"cluster_hosts": "localhost", "cluster_size": 1, "cluster_allow_insecure_peers": True}


@pytest.mark.parametrize("name", ["snapshot.db", "ETCD Snapshot", ".hidden", "20270115T080000Z-r99.db"])
def test_a_file_is_a_location_with_one_backup(site, tmp_path, capsys, name):
    site.write("abc")
    file = site.take().rename(site.directory / name)
    os.utime(file, (site.now, site.now))
    site.write("d")
    site.take()
    assert name in site.run("list", source=file)
    assert name in site.run("check", "--read-all", source=file)
    assert main(["ctl", "changes", "--backup", str(file)], {}) == 0
    assert "Found 3 changes" in capsys.readouterr().out
    assert "2 keys" in site.run("prepare", "--to", 3, "--dry-run", source=file)
    site.prepare("--from", file)
    assert site.restored() == "abc"


@pytest.mark.parametrize(("command", "status"), [("list", 6), ("check", 1), ("restore", 1), ("prepare --dry-run", 128)])
def test_a_missing_file_is_not_an_empty_location(site, command, status):
    assert "no such file" in site.run(*command.split(), status=status)


@pytest.mark.slow
def test_a_file_in_a_bucket_is_a_location_too(site, s3):
    site.write("ab")
    s3.files.mkdir(parents=True, exist_ok=True)
    site.take().rename(s3.files / "snapshot.db")
    assert "2 keys" in site.run("prepare", "--dry-run", source=f"{s3.url}/snapshot.db")
    assert "cannot download" in site.run("list", source=f"{s3.url}/missing.db", status=1)


def test_the_best_state_among_the_machines_is_prepared_for_the_first(site, tmp_path):
    first, second = site.directory, tmp_path / "m2"
    site.write("a", site.begin_chain())
    site.directory = second
    chain = site.begin_chain()
    site.write("bcd", chain)
    site.directory, others = first, ("--from", second)
    assert "Chose revision 4 " in site.run("prepare", *others, "--dry-run", "--to", format_time(site.now - 1))
    flip_bit(chain.files[1])
    assert "is damaged" in site.prepare(*others, status=1)
    flip_bit(chain.files[1])
    site.prepare(*others)
    assert site.restored() == "abcd"
    site.prepare(*others, "--to", 3)
    assert site.restored() == "ab"


def test_machines_that_disagree_need_a_candidate(site, tmp_path):
    site.write("abc")
    old = site.take()
    site.directory, site.cluster, site.now = tmp_path / "m2", Cluster(2, 7, 2), site.now + 3600
    site.write("x")
    site.take()
    assert "do not continue each other" in site.prepare("--from", old.parent, status=1)
    site.prepare("--from", old.parent, "--candidate", old.name)
    assert site.restored() == "abc"


def test_a_repeated_prepare_names_its_loss_and_the_way_back(site):
    site.write("abc", site.begin_chain())
    site.prepare("--to", 2)
    for _ in range(2):
        printed = site.prepare()
        assert "prepared earlier" in printed
        assert "even if it was backed up" in printed
    site.prepare(*re.search(f"`dualmode backup prepare {site.directory} (.*)`", printed)[1].split())
    assert site.restored() == "abc"


def test_the_dry_run_warns_of_locks_only_if_keys_have_leases(site):
    site.write("ab")
    site.cluster.records[-1][1].lease = 9
    site.take()
    assert "lease revoke" in site.run("prepare", "--dry-run")
    assert "lease revoke" not in site.run("prepare", "--dry-run", "--to", 2)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_roots_files_belong_to_the_owner_of_the_directory(site):
    site.directory.mkdir()
    os.chown(site.directory, 999, 998)
    site.write("a", site.begin_chain())
    site.run("prepare", "--output", site.directory / "out.db")
    assert {(file.stat().st_uid, file.stat().st_gid) for file in site.directory.rglob("*")} == {(999, 998)}


def test_a_search_downloads_concurrently_and_skips_segments_without_writes(site):
    chain, together = site.begin_chain(), threading.Barrier(READ_AHEAD, timeout=30)
    chain.upload()
    site.write("a" * 2 * READ_AHEAD, chain)

    class Remote(Directory):
        def read(self, name):
            together.wait()
            return super().read(name)

    remote = Remote(site.directory)
    remote.path = None
    with Past(remote, None) as past:
        changes = ChangeSearch(past, past.histories.current[0], bool, 0).changes()
        assert [change.revision for change in changes] == list(range(2, site.cluster.revision + 1))


@pytest.mark.slow
def test_a_cluster_restored_from_an_empty_backup_and_its_changes_continues_the_location(site):
    site.cluster.elect()
    chain = site.begin_chain()
    site.write("ab")
    chain.upload()
    with dualmode.Member(**UNATTENDED, restore_from=str(site.directory)) as member, member.client() as etcd:
        etcd.put("b", "the only sampled write is gone")
        revision = str(etcd.get("b").mod_revision)
        assert main(["ctl", "--endpoints", member.url, "compaction", "--physical", revision], {}) == 0
        site.run("take", "--endpoints", member.url, "--keep-changes", "7d")


def test_the_dry_run_names_a_later_backup_whose_users_it_leaves_out(site):
    site.write("a")
    chain = site.begin_chain()
    assert "Users and roles" not in site.run("prepare", "--dry-run", "--to", 2)
    manual = site.take()
    site.write("bc", chain)
    printed = site.run("prepare", "--dry-run", "--to", 2)
    assert f"from {chain.backup.name}" in printed
    assert f"Users and roles are those of that backup, not of the later {manual.name}" in printed


@pytest.mark.slow
def test_the_exit_status_of_undo_for_a_missing_key_or_location(site, member, capsys):
    def undo(*flags):
        return main(["ctl", "--endpoints", member.url, "undo", "a", "--backup", str(site.directory), *flags], {})

    assert undo("--to", "2") == 128
    site.write("a")
    chain = site.begin_chain()
    chain.backup.rename(f"{chain.backup}.age")
    assert (undo(), undo("--to", "2")) == (128, 1)
    site.write("b", chain)
    assert undo() == 1
    assert capsys.readouterr().err.count("specify it with --identity") == 3


@pytest.mark.parametrize("case", ["empty", "has a snapshot", "damaged", "another cluster", "unset variable"])
def test_a_named_source_that_yields_nothing_is_an_error(site, tmp_path, case):
    site.write("abc")
    target = site.take().parent
    site.directory = named = tmp_path / "named"
    named.mkdir()
    if case == "has a snapshot":
        (named / "snapshot.db").write_bytes(site.cluster.snapshot())
    elif case == "damaged":
        flip_bit(site.take())
    elif case == "another cluster":
        site.cluster = Cluster(2, 8, 2)
        site.take()
    printed = site.run(
        "prepare", "--from", "" if case == "unset variable" else named, "--to=4", "--dry-run", source=target, status=1
    )
    assert ("--from" if case == "unset variable" else f"without {named}") in printed
    assert ("snapshot.db" in printed) == (case == "has a snapshot")


def test_another_machine_may_lack_the_chosen_revision(site, tmp_path):
    site.write("a")
    behind, site.directory = site.take().parent, tmp_path / "m1"
    site.write("bc")
    site.take()
    site.prepare("--from", behind, "--to", 3)
    assert site.restored() == "ab"


def test_an_encrypted_file_may_have_any_name(site, tmp_path):
    secret, key = pyrage.x25519.Identity.generate(), tmp_path / "key"
    key.write_text(str(secret))
    site.write("ab")
    file = site.take(recipients=[secret.to_public()]).rename(tmp_path / "Friday, 1 May")
    assert "--identity" in site.run("prepare", "--dry-run", source=file, status=1)
    os.utime(file, (site.now, site.now))
    site.run("check", "--identity", key, source=file)
    assert "2 keys" in site.run("prepare", "--dry-run", "--identity", key, source=file)


def test_a_file_from_a_data_directory_is_read_on_request(site, tmp_path):
    site.write("ab")
    file = tmp_path / "db"
    file.write_bytes(site.cluster.snapshot()[:-32])
    for command in (["ctl", "du", "--backup"], ["ctl", "changes", "--backup"]):
        assert [main([*command, str(file), *flags], {}) for flags in ([], ["--skip-hash-check"])] == [1, 0]
    assert "--skip-hash-check" in site.run("prepare", "--dry-run", source=file, status=1)
    assert "2 keys" in site.run("prepare", "--dry-run", "--skip-hash-check", source=file)


@pytest.mark.slow
def test_a_bucket_decides_what_is_a_file_whatever_its_name(site, s3):
    site.write("ab")
    site.take().rename(s3.files / "on-demand-1")
    file, location = f"{s3.url}/on-demand-1", f"{s3.url}/etcd.db"
    with dualmode.Member(**UNATTENDED, restore_from=file) as member, member.client() as etcd:
        assert etcd.get("b")
        site.run("take", "--endpoints", member.url, source=location)
    files = set(s3.files.rglob("*"))
    assert "from on-demand-1" in site.run("prepare", "--from", file, "--dry-run", source=location)
    assert set(s3.files.rglob("*")) == files
