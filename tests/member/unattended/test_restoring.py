"""What a founding member restores from, and the revision at which it continues."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from dualmode.backups.errors import NoBackupsError
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.settings import MemberSettings
from dualmode.errors import StartError
from dualmode.member.replica.open_member import Bootstrap
from dualmode.member.unattended.restoring import Restorer, revision_bump


def make_restorer(location: str, data_dir: Path) -> Restorer:
    flags = ["--cluster-hosts=localhost", "--cluster-size=1", "--cluster-allow-insecure-peers"]
    settings = load("member", [*flags, f"--data-dir={data_dir}", f"--restore-from={location}"], {}).settings(
        Mode.MEMBER
    )
    assert isinstance(settings, MemberSettings)
    assert settings.cluster.unattended is not None
    return Restorer(settings, settings.cluster.unattended)


@pytest.mark.parametrize("name", ["20261220T013000Z-r1234.db", "20261220T013000Z-r1234.db.age", "snapshot.db"])
def test_a_restore_location_that_names_a_single_backup_is_rejected(name: str, tmp_path: Path) -> None:
    for location in (f"s3://bucket/etcd/{name}", str(tmp_path / name)):
        with pytest.raises(StartError, match="names a single backup"):
            make_restorer(location, tmp_path / "data")
    (tmp_path / name).mkdir()
    make_restorer(str(tmp_path / name), tmp_path / "data")


def test_a_location_without_backups_is_a_first_installation_unless_that_is_forbidden(tmp_path: Path) -> None:
    restorer, bootstrap = make_restorer(str(tmp_path), tmp_path / "data"), Bootstrap("m1", {"m1": ()}, "token")
    assert trio.run(restorer.stage, bootstrap, False) is False
    with pytest.raises(NoBackupsError, match="has no backups, and --cluster-forbid-empty is set"):
        trio.run(restorer.stage, bootstrap, True)


NOW = 1_800_000_000
#: At 50,000 per second.
WRITES_PER_MINUTE = 3_000_000


def restored_revision(revision, age_seconds, delay_seconds=0):
    return revision + revision_bump(revision, NOW - age_seconds, NOW + delay_seconds)


@pytest.mark.parametrize("revision", [5, NOW * 100_000], ids=["never restored", "restored manually"])
@pytest.mark.parametrize("age_seconds", [600, -30, -5 * 3600, -24 * 3600])  # A fast clock dates a backup ahead.
def test_a_second_restore_of_a_backup_passes_all_writes_since_the_first(revision, age_seconds):
    first = restored_revision(revision, age_seconds)
    assert first >= revision + 1_000_000_000
    assert restored_revision(revision, age_seconds, 60) > first + WRITES_PER_MINUTE


def test_a_restore_passes_all_writes_since_that_of_any_other_backup():
    backups = [(5, 30 * 86_400), (90_000_000, 3600), (90_000_001, 10), (90_000_002, -365 * 86_400)]
    highest = max(restored_revision(*backup) for backup in backups) + WRITES_PER_MINUTE
    assert min(restored_revision(*backup, 60) for backup in backups) > highest


def test_a_restored_revision_has_at_most_14_digits_for_decades():
    assert restored_revision(5, 0, 25 * 365 * 86_400) < 10**14


def test_a_backup_dated_far_ahead_still_gets_the_minimum_bump():
    assert revision_bump(NOW * 100_000, NOW + 1e9, NOW) == 1_000_000_000
