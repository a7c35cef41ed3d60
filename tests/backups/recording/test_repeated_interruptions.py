"""A chain outlives the same interruption any number of times, and a lease ID may be used again."""

from itertools import count

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

from dualmode.backups.errors import BrokenChainError
from dualmode.backups.format.segments import Segment
from dualmode.backups.recording.follower import ChainStart, Follower
from tests.backups.model_cluster import Cluster, ModelUpstream


@pytest.fixture
def cluster():
    return Cluster(0, 7, 0)


@pytest.fixture
def follower(cluster):
    """A follower whose clock advances by 1 s with each confirmation."""
    follower = Follower(ModelUpstream(lambda: cluster), Segment("", "", 0, 1, 1), 7, ChainStart(), count(1000).__next__)
    follower.connect()
    return follower


def compact_received_events(cluster, follower):
    follower.receive(0)
    cluster.compact()


def compact_events_in_flight(cluster, follower):
    cluster.compact()
    follower.confirm()
    follower.confirm()


def reconnect(cluster, follower):
    follower.receive(0)
    follower.connect()


@pytest.mark.parametrize("interrupt", [compact_received_events, compact_events_in_flight, reconnect])
def test_a_chain_records_each_write_once_however_often_it_is_interrupted(cluster, follower, interrupt):
    for number in range(10):
        cluster.write(b"key%d" % (number % 4), 1)
        interrupt(cluster, follower)
        follower.receive(0)
        follower.confirm()
        assert len(follower.seal()[1].rows) == 1
        assert (follower.revision, follower.held_bytes) == (cluster.revision, 0)


def test_a_chain_ends_if_compacted_events_never_arrive(cluster, follower):
    cluster.write(b"key", 1)
    cluster.compact()
    for _ in range(3):
        follower.confirm()
    with pytest.raises(BrokenChainError):
        follower.confirm()


def test_a_lease_id_that_is_granted_again_is_recorded_with_its_new_ttl(cluster, follower, monkeypatch):
    for ttl_seconds in (30, 900, 5):
        monkeypatch.setattr(ModelUpstream, "granted_ttls", lambda _, ids, ttl=ttl_seconds: dict.fromkeys(ids, ttl))
        cluster.write(b"lock", 1)
        cluster.records[-1][1].lease = 9
        follower.receive(0)
        follower.confirm()
        assert follower.seal()[1].ttls == {9: ttl_seconds}
