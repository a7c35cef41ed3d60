"""Nothing is deleted because of a backup that is not known to be intact."""

from __future__ import annotations

import os
import tempfile
import time
from contextlib import nullcontext

import pytest

pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

import pyrage

from dualmode.backups.errors import DiskFullError, LocationError
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording import cleanup
from dualmode.backups.recording.full_backup import BackupPlan, take
from dualmode.runtime import platform
from tests.backups.chain_writer import saving
from tests.backups.commands import run_backup
from tests.backups.scripted import flip_bit

RECIPIENTS = [pyrage.x25519.Identity.generate().to_public()]


def job(site, recipients):
    return BackupPlan(Directory(site.directory), "", KeepRule(1), recipients, 100)


def fill_disk(site, monkeypatch, file):
    """Let all chains expire, and make the disk lack one byte for as long as it has `file`."""

    def status(path):
        free_bytes = 10**6 - 1 if file.exists() else 5 * 10**6
        return os.statvfs_result((1, 1, 5 * 10**6, free_bytes, free_bytes, 0, 0, 0, 0, 255))

    site.now += 200
    monkeypatch.setattr(platform, "disk_status", status)


@pytest.mark.parametrize("case", ["intact", "damaged", "restarted"])
def test_an_encrypted_backup_makes_space_only_while_it_has_the_bytes_that_the_job_stored(site, monkeypatch, case):
    chain, plan = site.begin_chain(), job(site, RECIPIENTS)
    site.write("ab", chain)
    newest = site.take_with(plan)
    fill_disk(site, monkeypatch, chain.backup)
    if case == "intact":
        assert site.take_with(plan).exists()
        return
    flip_bit(newest)
    with pytest.raises(DiskFullError, match="Nothing was pruned"):
        site.take_with(job(site, RECIPIENTS) if case == "restarted" else plan)
    assert all(file.exists() for file in (chain.backup, *chain.files))


def test_an_encrypted_manual_backup_does_not_stop_a_plain_job_from_making_space(site, monkeypatch):
    chain = site.begin_chain()
    site.write("a", chain)
    site.take()
    site.take(recipients=RECIPIENTS)
    fill_disk(site, monkeypatch, chain.backup)
    assert site.take_with(job(site, ())).exists()


def test_the_backup_of_a_corrupt_member_expires_no_changes(site):
    site.write("ab", site.begin_chain())
    flip_bit(site.take())
    site.now += 200
    site.take(SourceHealth.CORRUPT, keep_changes_seconds=100)
    assert "Chose revision 3" in site.run("prepare", "--dry-run", "--to", 3)


def test_a_restarted_job_keeps_a_bounded_number_of_recent_backups(site):
    taken = [site.take_with(job(site, ())) for _ in range(13)]
    assert [file.exists() for file in taken] == [False] * 2 + [True] * 11
    site.now += 3600
    assert [site.take_with(job(site, ()))] == list(site.directory.glob("*.db"))


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_full_disk_loses_recent_backups_only_if_nothing_else_helps(site, monkeypatch, is_needed):
    old = site.take()
    site.now += 7200
    if is_needed:
        old.unlink()
    recent, _ = site.take(), site.take()
    fill_disk(site, monkeypatch, recent if is_needed else old)
    site.take_with(job(site, ()))
    assert recent.exists() != is_needed


@pytest.mark.slow
@pytest.mark.parametrize("is_temporary", [False, True])
def test_the_reserve_names_its_directory_and_can_be_lowered(site, member, monkeypatch, capsys, tmp_path, is_temporary):
    fill_disk(site, monkeypatch, tmp_path)
    take = ["take", "--to-command=wc -c" if is_temporary else site.directory, "--endpoints", member.url]
    assert run_backup(*take) == 1
    error = capsys.readouterr().err
    assert f"write to {tempfile.gettempdir() if is_temporary else site.directory}:" in error
    assert ("TMPDIR" in error) == is_temporary
    assert run_backup(*take, "--reserve-bytes=1000") == 0


def test_an_expired_chain_is_deleted_completely_in_several_requests(site, monkeypatch):
    monkeypatch.setattr(cleanup, "_BATCH_FILES", 2)
    chain = site.begin_chain()
    site.write("abcdef", chain)
    site.now += 200
    site.take(keep_changes_seconds=100)
    assert not [file for file in chain.files if file.exists()]


@pytest.mark.parametrize("case", ["intact", "damaged", "gap", "behind", "uncovered"])
def test_a_chain_that_overlaps_the_newest_backup_makes_space_if_the_next_chain_has_its_end(site, case):
    former = site.begin_chain()
    site.write("a", former)
    newest = site.begin_chain()
    site.write("bc", former, newest)
    site.write("d", *([former] if case == "behind" else [former, newest]))
    if case != "uncovered":
        former.cover()
    if case == "damaged":
        flip_bit(newest.files[1])
    elif case == "gap":
        newest.files.pop(1).unlink()
    site.now += 200
    shortage = DiskFullError("full", site.directory.stat().st_dev, 1)
    with nullcontext() if case == "intact" else pytest.raises(DiskFullError):
        cleanup.make_space(Directory(site.directory), shortage, cleanup.KeylessVerifier(), KeepRule(1), 100, site.now)
    assert {file.exists() for file in (former.backup, *former.files)} == {case != "intact"}
    assert site.restored() == "abcd"


def test_a_shorter_retention_is_advised_only_if_it_frees_enough(site, monkeypatch):
    chain = site.begin_chain()
    site.write("a", chain)
    site.take()
    fill_disk(site, monkeypatch, chain.backup)
    with pytest.raises(DiskFullError, match="shorten --keep"):
        site.take(keep_changes_seconds=1000)
    newest = site.take(keep_changes_seconds=1)
    monkeypatch.setattr(platform, "disk_status", lambda path: os.statvfs_result((1, 1, 10**9, 0, 0, 0, 0, 0, 0, 255)))
    with pytest.raises(DiskFullError, match="no retention would free enough") as raised:
        site.take(keep_changes_seconds=1)
    assert "--keep" not in str(raised.value)
    assert newest.exists()


@pytest.mark.parametrize("excess_bytes", [0, 1])
def test_expired_files_are_deleted_only_if_they_and_their_changes_cover_the_shortage(site, excess_bytes):
    chain = site.begin_chain()
    site.write("abc", chain)
    site.take()
    site.now += 200
    files = [chain.backup, *chain.files]
    missing_bytes = sum(file.stat().st_size for file in files) + excess_bytes
    shortage = DiskFullError("full", site.directory.stat().st_dev, missing_bytes)
    with pytest.raises(DiskFullError) if excess_bytes else nullcontext():
        cleanup.make_space(Directory(site.directory), shortage, cleanup.KeylessVerifier(), KeepRule(1), 100, site.now)
    assert {file.exists() for file in files} == {bool(excess_bytes)}


def test_nothing_is_deleted_for_a_shortage_if_no_backup_can_be_verified(site):
    files = [site.take(recipients=RECIPIENTS) for _ in range(2)]
    site.now += 7200
    shortage = DiskFullError("full", site.directory.stat().st_dev, 1)
    with pytest.raises(DiskFullError, match=f"cannot verify the encrypted {files[-1].name}"):
        cleanup.make_space(Directory(site.directory), shortage, cleanup.KeylessVerifier(), KeepRule(1), 100, site.now)
    assert all(file.exists() for file in files)


def hold(monkeypatch, is_held):
    """Make directories refuse to delete the files whose names `is_held` accepts, and return the refused names."""
    delete, refused = Directory.delete, []

    def refuse(location, name):
        if is_held(name):
            refused.append(name)
            raise LocationError(f"{name} is on hold")
        delete(location, name)

    monkeypatch.setattr(Directory, "delete", refuse)
    return refused


@pytest.mark.parametrize("held", ["backups", "changes", "markers"])
def test_files_on_hold_do_not_stop_the_pruning_of_the_others(site, monkeypatch, held):
    chains = []
    for letter in "abcdefgh":
        chains.append(site.begin_chain())
        site.write(letter, chains[-1])
    start = {"backups": "", "changes": "changes/", "markers": ".record_"}[held]
    hold(monkeypatch, lambda name: name.startswith(tuple(start + chain.backup.stem for chain in chains[:6])))
    site.now += 7200
    taken = take(job(site, ()), saving(site.cluster))
    assert ("is on hold" in taken.pruning_error) == (held != "markers")
    assert [chain.backup.exists() for chain in chains] == [held != "markers"] * 6 + [False] * 2
    assert [chain.files[0].exists() for chain in chains] == [held == "changes"] * 6 + [False] * 2
    assert [any(site.directory.glob(f".record_{one.backup.stem}_*")) for one in chains] == [True] * 6 + [False] * 2


def test_pruning_gives_up_on_a_location_whose_deletions_time_out(site, monkeypatch):
    def times_out(name):
        site.now += 20
        return True

    for _ in range(5):
        site.take()
    site.now += 7200
    monkeypatch.setattr(time, "monotonic", time.time)
    refused = hold(monkeypatch, times_out)
    site.take_with(job(site, ()))
    assert len(refused) == 2
