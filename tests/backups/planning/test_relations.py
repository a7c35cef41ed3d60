"""The first backup of a new epoch supersedes a history only on evidence that its cluster began from that history."""

import shutil

import pytest

from dualmode.api.snapshot_epochs import SnapshotEpochs
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.directory import Directory
from dualmode.backups.restoring.past import Past
from tests.backups.model_cluster import Cluster

OLD_ID, NEW_ID = "0" * 16, "f" * 16
FORCED = SnapshotEpochs((NEW_ID,))


def restored(revision, replaced_revision=0):
    return SnapshotEpochs((NEW_ID,), revision, replaced_revision)


def is_superseded_by(site, letters, epochs, cluster_id=7):
    """Back up a cluster that was recovered after writing `letters`, and return whether it is the only current one."""
    site.cluster, site.epochs = Cluster(2, cluster_id, 2), epochs
    site.write(letters)
    site.cluster.bump(1000)
    site.take()
    with Past(Directory(site.directory), None) as past:
        return [history.epoch_id for history in past.histories.current] == [NEW_ID]


@pytest.mark.parametrize(
    ("letters", "epochs", "cluster_id", "expected"),
    [
        pytest.param("a", FORCED, 7, True, id="forced with some of its writes"),
        pytest.param("a", FORCED, 8, True, id="forced under another cluster ID, with a sampled write"),
        pytest.param("", FORCED, 7, False, id="wiped and forced"),
        pytest.param("xy", FORCED, 7, False, id="wiped, written to and forced"),
        pytest.param("ay", FORCED, 7, False, id="forced with one equal write and one other"),
        pytest.param("ab", restored(3), 8, True, id="restored from its backup"),
        pytest.param("", restored(3), 8, True, id="the same, after the sampled writes were compacted"),
        pytest.param("xy", restored(3), 7, False, id="restored from another backup with that revision"),
        pytest.param("", restored(5), 8, True, id="restored from the end of its chain"),
        pytest.param("wxyz", restored(5), 7, False, id="restored from another chain with that revision"),
        pytest.param("", restored(9), 7, False, id="restored from a revision that it lacks"),
        pytest.param("", restored(1), 7, False, id="restored from any empty cluster"),
        pytest.param("x", restored(9, 5), 7, True, id="its data was replaced at its end"),
        pytest.param("x", restored(9, 4), 7, False, id="data was replaced before its end"),
        pytest.param("x", restored(9, 5), 8, False, id="another cluster's data was replaced"),
    ],
)
def test_a_history_without_an_epoch(site, letters, epochs, cluster_id, expected):
    """Cluster 7 has backups at revision 1 and, with a and b, at revision 3. Its chain ends at revision 5."""
    site.take()
    site.write("ab")
    site.write("cd", site.begin_chain())
    assert is_superseded_by(site, letters, epochs, cluster_id) is expected


@pytest.mark.parametrize(("ids", "expected"), [((OLD_ID, NEW_ID), True), ((NEW_ID,), False)])
def test_a_forced_cluster_supersedes_the_epoch_that_it_names(site, ids, expected):
    site.epochs = SnapshotEpochs((OLD_ID,))
    site.write("ab")
    site.take()
    assert is_superseded_by(site, "", SnapshotEpochs(ids)) is expected


def test_a_second_forcing_supersedes_the_first_after_the_oldest_samples_are_gone(site):
    for ids, letters in ((), "ab"), ((OLD_ID,), ""), ((OLD_ID, NEW_ID), "ab"):
        site.epochs = SnapshotEpochs(ids)
        site.write(letters)
        site.cluster.compact()  # Forcing a sole voter does not raise the revision.
        site.take()
    with Past(Directory(site.directory), None) as past:
        assert [history.epoch_id for history in past.histories.current] == [NEW_ID]


@pytest.mark.parametrize(("accepts", "revisions"), [(False, [3, 3, 1005, 1007]), (True, [3, 1007])])
def test_a_restored_cluster_with_a_backup_that_names_no_epoch_supersedes_no_other_later(site, accepts, revisions):
    """An earlier release has stored its first backup. A wiped cluster has since reached the restored revision too."""
    recovered, wiped = Cluster(1, 7, 1), Cluster(2, 7, 2)

    def take(cluster, letters):
        site.cluster = cluster
        site.write(letters)
        cluster.compact()
        return site.take()

    take(recovered, "ab")
    other = take(wiped, "xy")
    recovered.bump(1000)
    take(recovered, "ab")
    if accepts:
        site.run("accept", other.name)
    site.epochs = restored(3)
    take(recovered, "ab")
    with Past(Directory(site.directory), None) as past:
        assert sorted(history.last_revision for history in past.histories.current) == revisions


def current_revisions(site):
    with Past(Directory(site.directory), None) as past:
        return sorted(history.last_revision for history in past.histories.current)


@pytest.mark.parametrize(
    ("old_ids", "cluster_id", "expected"),
    [
        pytest.param((), 7, True, id="the same cluster"),
        pytest.param((), 8, False, id="another cluster"),
        pytest.param((OLD_ID,), 7, False, id="an epoch that it does not name"),
    ],
)
def test_a_forced_cluster_that_has_only_the_writes_of_an_older_backup(site, old_ids, cluster_id, expected):
    site.epochs = SnapshotEpochs(old_ids)
    for letters in "ab", "cd":
        site.write(letters)
        site.take()
    assert is_superseded_by(site, "abxy", FORCED, cluster_id) is expected


@pytest.mark.parametrize("health", [SourceHealth.ISOLATED, SourceHealth.CORRUPT])
def test_only_a_sound_backup_of_a_forced_cluster_supersedes_its_source(site, health):
    site.write("ab")
    site.take()
    site.epochs = FORCED
    site.cluster.bump(1000)
    site.take(health)
    assert current_revisions(site) == [3, 1003]
    site.take()
    assert current_revisions(site) == [1003]


@pytest.mark.parametrize(("letters", "expected"), [("", [5]), ("a", [2, 5]), ("ab", [3, 5])])
def test_a_later_backup_supersedes_another_cluster_only_if_that_is_empty(site, letters, expected):
    """The other cluster is an older copy, so the later backup has all its writes."""
    original = site.cluster
    site.write("abcd")
    site.take()
    site.cluster = Cluster(2, 8, 1)
    site.write(letters)
    site.take()
    site.cluster = original
    site.take()
    assert current_revisions(site) == expected


def test_a_backup_that_names_no_epoch_continues_the_history_of_its_forced_cluster(site):
    """A member of an earlier release supplies the second backup."""
    for epochs in FORCED, SnapshotEpochs():
        site.epochs = epochs
        site.write("ab")
        site.take()
    with Past(Directory(site.directory), None) as past:
        assert [len(history.entries) for history in past.histories.current] == [2]


def test_a_cluster_that_is_restored_from_a_backup_with_one_compacted_write_supersedes_it(site):
    site.write("a")
    site.take()
    assert is_superseded_by(site, "", restored(2), cluster_id=8)


def test_an_empty_history_is_superseded_by_a_cluster_that_was_restored_while_empty(site):
    recovered = Cluster(1, 7, 1)
    site.cluster, site.epochs = recovered, restored(9, 1)
    site.write("ab")
    site.take()
    site.cluster, site.epochs = Cluster(2, 7, 2), SnapshotEpochs()
    site.take()
    site.cluster, site.epochs = recovered, restored(9, 1)
    site.take()
    with Past(Directory(site.directory), None) as past:
        assert [history.epoch_id for history in past.histories.current] == [NEW_ID]


def test_the_backup_of_a_cluster_that_was_replaced_during_it_is_not_pruned(site, tmp_path, monkeypatch):
    """Two jobs begin a history at once, which merges them. The second one's cluster has other writes."""
    directory, site.directory = site.directory, tmp_path / "in-flight"
    site.write("abcd")
    lost = site.take()
    site.directory, site.cluster = directory, Cluster(2, site.cluster.cluster_id, 2)
    site.write("xxxxxyzw")
    snapshot = site.cluster.snapshot()

    def download_while_the_other_job_finishes():
        shutil.copytree(lost.parent, directory, dirs_exist_ok=True)
        return snapshot

    with monkeypatch.context() as patch:
        patch.setattr(site.cluster, "snapshot", download_while_the_other_job_finishes)
        site.take(keep_changes_seconds=0)
    assert len(list(directory.glob(".merged_*"))) == 1
    site.now += 2 * 3600
    site.take(keep_changes_seconds=0)
    assert (directory / lost.name).exists()
