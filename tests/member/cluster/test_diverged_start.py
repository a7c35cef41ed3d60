"""A member whose data differs from its peers' does not serve, even if a compaction makes their hashes incomparable."""

from contextlib import closing
from pathlib import Path

import pytest

import dualmode
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows


def change_record(member, revision):
    with closing(Backend.open(Path(member._plan.directory, "data", "member", "store"))) as backend:
        row, batch = rows.revision_row(revision, 0), backend.new_batch()
        batch.put(row, backend.get(row).replace(b"right", b"wrong"))
        backend.write(batch)
        backend.flush()


@pytest.mark.full
def test_a_member_that_missed_a_compaction_serves_only_if_its_data_is_right():
    with dualmode.Cluster() as cluster, cluster.leader.client() as etcd:
        leader, revision = cluster.leader, etcd.put("a", "right").revision
        follower = next(member for member in cluster.members if member is not leader)
        follower.stop()
        etcd.compact(etcd.put("b", "1").revision)
        follower.start()

        follower.stop()
        change_record(follower, revision)
        etcd.compact(etcd.put("b", "2").revision)
        with pytest.raises(dualmode.StartError, match="found data inconsistency"):
            follower.start()
