"""Corruption on one of three members with mutual TLS and authentication stops that member and no other."""

from __future__ import annotations

from pathlib import Path
from random import Random

import grpc
import pytest

from tests.harness.cluster import ROOT_PASSWORD
from tests.harness.processes import ServerFailedError
from tests.harness.secure_cluster import secure_cluster
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.interop]


@pytest.mark.full
@pytest.mark.rocksdb
def test_a_follower_with_a_flipped_bit_exits_and_the_cluster_continues(tmp_path: Path) -> None:
    value = Random(1).randbytes(20_000)
    with secure_cluster(tmp_path) as cluster:
        follower = cluster.server("follower")
        on_follower = cluster.connect(follower).log_in("root", ROOT_PASSWORD)
        revision = on_follower("etcdserverpb.KV/Put", key=b"large", value=value).header.revision
        on_follower("etcdserverpb.KV/Put", key=b"large")  # past revisions are read from disk
        on_follower("etcdserverpb.Maintenance/Defragment")
        (blob,) = (tmp_path / follower.process.name).glob("member/store/*.blob")
        content = bytearray(blob.read_bytes())
        content[len(content) // 2] ^= 1
        blob.write_bytes(content)

        with pytest.raises(grpc.RpcError):
            on_follower("etcdserverpb.KV/Range", key=b"large", revision=revision)
        eventually(lambda: not follower.process.is_alive, "the follower exits")
        assert follower.process.stop() == 1
        assert follower.process.log_entries()[-1]["msg"].startswith(f"data corruption in {blob.parent}")
        with pytest.raises(ServerFailedError, match="data corruption in"):
            follower.process.start()

        on_leader = cluster.connect(cluster.server("leader")).log_in("root", ROOT_PASSWORD)
        on_leader("etcdserverpb.KV/Put", key=b"after")
        assert on_leader("etcdserverpb.KV/Range", key=b"large", revision=revision).kvs[0].value == value
