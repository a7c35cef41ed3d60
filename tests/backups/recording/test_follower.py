"""The traps of recording a cluster with a watch, each against a model cluster."""

from __future__ import annotations

import time
from itertools import count

import pytest

from dualmode.api import mvccpb
from dualmode.backups.errors import BrokenChainError
from dualmode.backups.format.names import stem_of
from dualmode.backups.format.segments import AUTHOR_MODULUS, Segment, encode, parse_segment
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.points import AtRevision
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording.follower import ChainStart, Follower
from dualmode.backups.recording.full_backup import BackupPlan, take
from dualmode.backups.restoring.past import Past
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.leases import decode_lease
from tests.backups.chain_writer import saving
from tests.backups.model_cluster import Cluster, ModelUpstream


def following(clusters):
    follower = Follower(
        ModelUpstream(lambda: clusters[0]), Segment("", "", 0, 1, 1), 7, ChainStart(), count(1000).__next__
    )
    follower.connect()
    return follower


def cluster_with(*writes):
    cluster = Cluster(0, 7, 0)
    for key, serial in writes:
        cluster.write(key, serial)
    return cluster


def test_another_past_is_noticed_although_its_id_revision_and_last_write_are_the_same():
    clusters = [cluster_with((b"a", 1), (b"b", 2))]
    follower = following(clusters)
    follower.receive(0)
    follower.confirm()
    follower.connect()
    clusters[0] = cluster_with((b"a", 3), (b"b", 2), (b"c", 5))
    with pytest.raises(BrokenChainError, match="other data"):
        follower.connect()


def test_a_revision_whose_deletion_was_compacted_before_it_was_sent_is_not_stored():
    cluster = cluster_with((b"deleted", 1), *((b"key%d" % number, 1) for number in range(40)))
    follower = following([cluster])
    follower.receive(0)
    follower.confirm()
    follower.seal()
    cluster.write(b"deleted", 4)
    cluster.revision -= 1  # One transaction has both writes.
    cluster.write(b"key0", 2)
    cluster.compact()
    assert follower.receive(0)
    with pytest.raises(BrokenChainError, match="compacted"):
        follower.confirm()
    assert follower.seal()[1].rows == []


def test_a_chain_outlives_a_compaction_of_the_events_that_it_has_received():
    cluster = cluster_with((b"a", 1), (b"b", 2), (b"a", 4))
    follower = following([cluster])
    follower.receive(0)
    cluster.write(b"in flight", 1)
    cluster.compact()
    follower.confirm()
    assert follower.revision == 1
    follower.receive(0)
    follower.confirm()
    assert len(follower.seal()[1].rows) == 4


def test_a_compaction_in_another_term_ends_the_chain(monkeypatch):
    """Behind a proxy, the watch could have moved to another cluster, whose past can no longer be compared."""
    cluster = cluster_with((b"a", 1))
    follower = following([cluster])
    follower.receive(0)
    cluster.compact()
    monkeypatch.setattr(ModelUpstream, "term", 3)
    with pytest.raises(BrokenChainError, match="compacted"):
        follower.confirm()


def test_a_mark_waits_until_the_watch_has_caught_up():
    follower = following([cluster_with((b"a", 1))])
    follower.confirm()
    assert follower.seal()[1].marks == []
    follower.receive(0)
    follower.confirm()
    assert follower.seal()[1].marks == [(1000, 2), (1001, 2)]


@pytest.mark.parametrize("case", ["same past", "not yet", "other past", "compacted"])
def test_a_chain_continues_another_only_if_it_has_passed_the_same_writes(case):
    ended = following([cluster_with((b"a", 1), (b"b", 2))])
    ended.receive(0)
    ended.confirm()
    cluster = cluster_with((b"a", 3 if case == "other past" else 1), (b"b", 2), (b"c", 5))
    successor = following([cluster])
    if case != "not yet":
        successor.receive(0)
        successor.confirm()
    if case == "compacted":
        cluster.compact()
    assert successor.continues(ended) == (case == "same past")


def sealed_author(follower):
    follower.receive(0)
    follower.confirm()
    segment, _ = encode(*follower.seal(), ())
    return segment.author


def test_a_segment_names_the_author_of_its_last_revision_if_the_member_does():
    cluster, named = cluster_with(), []
    follower = following([cluster])
    for step in ("", "elect", "idle", "elect", "forget"):
        if step == "elect":
            cluster.elect()
        if step == "forget":
            (first, second), cluster.authors = cluster.authors, ()
        if step != "idle":
            cluster.write(b"a", 1)
        named.append(sealed_author(follower))
    assert named == [None, *(one.id % AUTHOR_MODULUS for one in (first, first, second)), 0]


def test_a_cluster_that_was_set_back_during_the_call_is_not_named_as_the_author():
    clusters = [cluster_with((b"a", 1))]
    follower = following(clusters)
    follower.receive(0)
    clusters[0] = cluster_with()
    clusters[0].elect()
    clusters[0].write(b"a", 2)
    follower.confirm()
    assert follower.seal()[0].author is None


def test_segments_with_and_without_authors_sort_by_their_numbers_for_earlier_releases():
    authors = None, None, 999_999_999, 0, 5
    segments = [
        Segment("20270105T093000Z-r1", "1", number, 1, 1, 0, "0" * 16, author=one) for number, one in enumerate(authors)
    ]
    assert [parse_segment(one.path.rpartition("/")[2]) for one in segments] == segments
    numbers = [int(one.path.split("_")[2]) for one in segments]
    assert numbers == sorted(numbers)


class Job:
    """A follower of an empty cluster, whose backup and changes are stored in `directory`."""

    def __init__(self, directory):
        self.cluster, self._location = cluster_with(), Directory(directory)
        name = take(BackupPlan(self._location, "", KeepRule()), saving(self.cluster)).name
        self.follower = Follower(
            ModelUpstream(lambda: self.cluster), Segment(stem_of(name), "1", 0, 1, 1), 7, ChainStart(), time.time
        )
        self.follower.connect()

    def follow(self):
        self.follower.receive(0)
        self.follower.confirm()
        segment, data = encode(*self.follower.seal(), ())
        self._location.write(segment.path, data)

    def restored(self, bucket, point=None):
        with Past(self._location, None) as past, past.file(past.find(point)) as path, open_mapped(path) as mapped:
            return [value for _, value in mapped.bbolt.items(bucket) if value]


@pytest.fixture
def job(tmp_path):
    return Job(tmp_path)


def test_a_compaction_during_a_pause_breaks_the_chain(job):
    for serial in (1, 2, 3):
        job.cluster.write(b"key%d" % serial, serial)
    job.cluster.compact()
    with pytest.raises(BrokenChainError):
        job.follow()


def test_history_is_left_out_so_that_a_restore_fits_the_quota(job):
    for serial in range(1, 200, 2):
        job.cluster.write(b"key", serial)
    job.follow()
    assert [mvccpb.KeyValue.FromString(value).version for value in job.restored(b"key")] == [100]


@pytest.mark.parametrize(("granted_seconds", "restored_seconds"), [(900, 900), (0, 60)])
def test_a_key_is_restored_with_its_lease(job, monkeypatch, granted_seconds, restored_seconds):
    monkeypatch.setattr(
        ModelUpstream, "granted_ttls", lambda _, ids: dict.fromkeys(ids, granted_seconds) if granted_seconds else {}
    )
    job.cluster.write(b"lock", 1)
    job.cluster.records[-1][1].lease = -5
    job.follow()
    (lease,) = map(decode_lease, job.restored(b"lease"))
    assert (lease.lease_id, lease.ttl_seconds) == (-5, restored_seconds)


def test_a_restored_lease_has_the_ttl_of_that_point_although_its_id_was_granted_again_later(job, monkeypatch):
    cluster, follower = job.cluster, job.follower

    def put(key, lease_id, ttls):
        monkeypatch.setattr(ModelUpstream, "granted_ttls", lambda _, ids: ttls if ids else {})
        cluster.write(key, 1)
        cluster.records[-1][1].lease = lease_id
        follower.receive(0)
        follower.confirm()
        return AtRevision(cluster.revision)

    put(b"lock", -5, {-5: 900})
    job.follow()
    expected = [  # One segment has all of these writes.
        (put(b"other", 0, {}), 900),
        (put(b"lock", -5, {}), 900),  # The lease ended before it was looked up.
        (put(b"lock", -5, {-5: 30}), 30),
        (put(b"other", 0, {}), 30),
        (put(b"lock", -5, {-5: 5}), 5),
        (put(b"lock", -5, {}), 5),
    ]
    job.follow()
    found = [(point, decode_lease(*job.restored(b"lease", point)).ttl_seconds) for point, _ in expected]
    assert found == expected
