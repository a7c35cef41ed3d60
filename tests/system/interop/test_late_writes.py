"""A forwarded write is applied once, before its response, although its copy reaches the former leader later."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.harness.cluster import Cluster

pytestmark = [pytest.mark.interop, pytest.mark.slow]


@pytest.mark.parametrize("program", ["dualmode", "etcd"])
def test_a_write_to_a_frozen_leader_succeeds_through_its_successor(tmp_path: Path, program: str) -> None:
    """m2 forwards a put to the paused leader m1, then completes it through the new leader.

    When m1 resumes, its stale copy must not be applied: three puts leave the key at version 3.
    """
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"m1": program, "m2": "dualmode", "m3": "dualmode"})
        cluster.move_leader("m1")
        cluster.ctl("put", "key", "first", via="m2")
        with cluster.paused("m1"):
            cluster.ctl("put", "key", "old", "--command-timeout=30s", via="m2")
            cluster.ctl("put", "key", "new", via="m2")
        cluster.wait_until_equal()
        cluster.ctl("put", "other", "through the former leader", via="m1")
        (found,) = json.loads(cluster.ctl("get", "key", "-w", "json", via="m1").stdout)["kvs"]
        assert found["version"] == 3
