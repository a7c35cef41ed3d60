"""Nothing is deleted because of a backup that is not known to be intact."""

from __future__ import annotations

import os

import pytest

pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

import pyrage

from dualmode.backups.errors import DiskFullError
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording.full_backup import BackupPlan
from dualmode.runtime import platform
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
