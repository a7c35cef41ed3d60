"""The periodic corruption check with mutual TLS and authentication, when a follower's disk is damaged."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.harness.cluster import ROOT_PASSWORD
from tests.harness.secure_cluster import secure_cluster
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.interop, pytest.mark.slow]


@pytest.mark.full
def test_a_follower_that_cannot_read_its_store_exits_and_is_reported(tmp_path: Path) -> None:
    with secure_cluster(tmp_path, lambda name: [] if name == "proxy" else ["--corrupt-check-time=1s"]) as cluster:
        leader, follower = cluster.server("leader"), cluster.server("follower")
        at_follower, values = cluster.connect(follower).log_in("root", ROOT_PASSWORD), random.Random(0)
        # Overwriting one key leaves old revisions that only the hash reads.
        for _ in range(100):
            member_id = at_follower.Put(key=b"k", value=values.randbytes(1000)).header.member_id
        follower.process.stop()
        table = max((tmp_path / follower.process.name).rglob("*.sst"), key=lambda path: path.stat().st_size)
        data = bytearray(table.read_bytes())
        data[len(data) // 2] ^= 4
        table.write_bytes(data)
        follower.process.launch()

        def is_reported() -> bool:
            errors = [line for line in leader.process.log_entries() if "could not verify a member" in line["msg"]]
            return {line["member_id"] for line in errors} == {f"{member_id:x}"}

        eventually(lambda: table.name in follower.process.log_path.read_text(), "the follower names the damaged file")
        eventually(is_reported, "the leader names the follower")
        cluster.connect(leader).log_in("root", ROOT_PASSWORD)("etcdserverpb.KV/Put", key=b"k", value=b"writes continue")
