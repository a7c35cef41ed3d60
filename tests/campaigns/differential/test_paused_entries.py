"""Responses, revisions, events and hashes equal etcd's although most entries pause."""

from pathlib import Path

import pytest

from tests.campaigns.differential import pausing_member
from tests.campaigns.differential.assertions import assert_no_difference
from tests.campaigns.differential.conftest import FAST
from tests.campaigns.differential.mixed import FLAGS
from tests.campaigns.differential.mixed_run import MixedRun
from tests.harness.cluster import Cluster
from tests.harness.servers import start_etcd, start_member

pytestmark = pytest.mark.interop


@pytest.mark.full
def test_a_member_whose_entries_pause_responds_as_etcd_does(tmp_path: Path) -> None:
    with (
        start_etcd(tmp_path, flags=FAST) as etcd,
        start_member(pausing_member.COMMAND, "dualmode", tmp_path, flags=FAST) as dualmode,
    ):
        assert_no_difference(etcd, dualmode, seed=15)


@pytest.mark.full
def test_members_whose_entries_pause_keep_the_same_state_as_etcd(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e1": "etcd", "d1": pausing_member.COMMAND, "d2": pausing_member.COMMAND}, FLAGS)
        for name in ("d1", "d2"):
            cluster.members[name].program = "dualmode"  # The run keeps some requests away from other programs.
        report = MixedRun(cluster, 3).run_random(lambda report: len(report.history) >= 300)
    assert not report.difference
