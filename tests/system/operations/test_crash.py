"""SIGKILL under load loses no acknowledged write. Unlike the simulation, these tests recover a real store.

The page cache survives a kill, so `tests/storage` and the simulation cover torn and unsynced writes.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.grpc_client import connect
from tests.harness.server_under_test import start_server_under_test
from tests.harness.servers import start_dualmode
from tests.harness.waiting import eventually
from tests.harness.writer import NEW_KEYS, PAIRS_AND_NEW_KEYS, ConcurrentWriters, check_server
from tests.system.interop.clusters.scenarios import DUALMODE_SNAPSHOTS_OFTEN, check_all, targets

pytestmark = pytest.mark.interop


def test_nothing_acknowledged_is_lost_in_a_crash(tmp_path: Path) -> None:
    """The server is killed while writes are in flight, from just after its start to hundreds of writes later."""
    writers = ConcurrentWriters(PAIRS_AND_NEW_KEYS)
    with start_server_under_test(tmp_path) as server:
        for count in (300, 1, 30, 300):
            with writers.running([server.target], timeout_seconds=10.0):
                writers.wait_for(count)
                server.kill()
            server.restart_after_kill()
            with connect(server) as client:
                writers.ledger.settle(check_server(writers.ledger, client))


def test_the_check_detects_a_server_that_restarts_with_older_data(tmp_path: Path) -> None:
    writers = ConcurrentWriters(NEW_KEYS)
    with start_dualmode(tmp_path) as server:
        server.stop()
        shutil.copytree(server.data_directory, tmp_path / "older")
        server.start()
        with writers.running([server.target], timeout_seconds=10.0):
            writers.wait_for(30)
            server.kill()
        shutil.rmtree(server.data_directory)
        shutil.copytree(tmp_path / "older", server.data_directory)
        server.start()
        with connect(server) as client, pytest.raises(AssertionError, match="has lost the write"):
            check_server(writers.ledger, client)


@pytest.mark.full
def test_a_growing_cluster_survives_the_crash_of_all_members(tmp_path: Path) -> None:
    """All members are killed after each addition. The first one must remember that it is no longer a quorum."""
    writers = ConcurrentWriters(PAIRS_AND_NEW_KEYS)
    with Cluster(tmp_path, DUALMODE_SNAPSHOTS_OFTEN, has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        for added in ("m2", "m3"):
            with writers.running(targets(cluster), pause_seconds=0.002):
                writers.wait_for(100)
                cluster.add(added, "dualmode", learner=True)
                cluster.promote(added)
                for name in cluster.members:
                    cluster.kill(name)
            first, *others = cluster.members
            cluster.launch(cluster.members[first])
            _check_that_elections_fail(cluster.members[first])
            cluster.restart(*others)
            cluster.members[first].running.wait_ready()
            check_all(cluster, writers.ledger)


def _check_that_elections_fail(member: ClusterMember) -> None:
    def has_campaigned_twice() -> bool:
        log = member.running.log_since_launch()
        assert "became leader" not in log, f"{member.name} became the leader without a quorum"
        return log.count("is starting a new election") > 1

    eventually(has_campaigned_twice, f"{member.name} starts two elections")
