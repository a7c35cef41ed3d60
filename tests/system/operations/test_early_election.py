"""Calls that require a leader wait out the election that follows a leader's crash, at a member and through a proxy."""

from __future__ import annotations

import contextlib
import signal
from pathlib import Path

import pytest

from dualmode.api import etcdserverpb
from tests.harness.cluster import TIMEOUT_SECONDS, Cluster
from tests.harness.grpc_client import RequestFeed, once
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

REQUIRING_LEADER = {"metadata": [("hasleader", "true")], "timeout": 2 * TIMEOUT_SECONDS}


def test_watches_and_keep_alives_that_begin_during_the_election_are_served(tmp_path: Path) -> None:
    """The third member is frozen, so the election lasts until the streams are open."""
    flags = ("--heartbeat-interval=500", "--election-timeout=5000")
    with Cluster(tmp_path, flags, has_relays=False, probe="/health") as cluster, contextlib.ExitStack() as stack:
        cluster.start_new(dict.fromkeys(("leader", "follower", "third"), "dualmode"))
        cluster.move_leader("leader")
        cluster.launch_proxy("proxy", "follower").process.wait_ready()
        clients = [cluster.connect(cluster.server(name)) for name in ("follower", "proxy")]
        renewal = etcdserverpb.LeaseKeepAliveRequest(ID=clients[1].LeaseGrant(TTL=600).ID)

        cluster.members["third"].signal(signal.SIGSTOP)
        cluster.kill("leader")
        eventually(lambda: not clients[0].Status().leader, "the follower starts the election")
        renewals = [client.keep_alive(once(renewal), **REQUIRING_LEADER) for client in clients]
        watches = []
        for client in clients:
            requests = stack.enter_context(contextlib.closing(RequestFeed()))
            requests.send(etcdserverpb.WatchRequest(create_request={"key": b"key"}))
            watches.append(client.watch(requests, **REQUIRING_LEADER))
            assert next(watches[-1]).created
        cluster.members["third"].signal(signal.SIGCONT)

        assert [next(stream).TTL for stream in renewals] == [600, 600]
        clients[0].Put(key=b"key")
        assert [next(watch).events[0].kv.key for watch in watches] == [b"key", b"key"]
