"""Two jobs that start in the same second, and whose members have different data at the same revision."""

import pytest

from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording.full_backup import BackupPlan, take
from tests.backups.chain_writer import saving
from tests.backups.model_cluster import Cluster


@pytest.fixture
def plan(site):
    site.now = 1.7e9  # in the past, or one job would take the other's temporary files for abandoned
    site.write("a")
    site.directory.mkdir(exist_ok=True)
    return BackupPlan(Directory(site.directory), "", KeepRule())


@pytest.fixture
def other(site):
    cluster = Cluster(1, site.cluster.cluster_id, 1)
    cluster.write(b"x", 1)
    return cluster


def test_a_sound_backup_that_is_stored_during_a_corrupt_download_is_not_overwritten(site, plan, other):
    sound = []
    take(plan, saving(other, SourceHealth.CORRUPT, lambda: sound.append(take(plan, saving(site.cluster)))))
    assert (site.directory / sound[0].name).read_bytes() == site.cluster.snapshot()


@pytest.mark.parametrize("health", [SourceHealth.CORRUPT, SourceHealth.SOUND])
def test_a_file_that_both_have_written_does_not_count_as_sound(site, plan, other, tmp_path, health):
    take(plan, saving(other, health), announce=lambda *_: take(plan, saving(site.cluster)))
    assert "CORRUPT" in site.run("restore", "--data-dir", tmp_path / "data", status=1)


def test_two_jobs_may_store_the_same_data_under_one_name(site, plan):
    take(plan, saving(site.cluster), announce=lambda *_: take(plan, saving(site.cluster)))
    assert site.restored() == "a"
