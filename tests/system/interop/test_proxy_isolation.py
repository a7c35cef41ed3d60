"""One group of a proxy's clients must not disturb the others, and a burst or a leader change must lose nothing."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import grpc
import pytest

from dualmode.api import etcdserverpb, v3lockpb
from dualmode.limits import HTTP2_RESET_BUDGET
from tests.harness.cluster import Cluster
from tests.harness.grpc_client import Client
from tests.harness.servers import start_dualmode, start_proxy
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.interop, pytest.mark.slow]


def lock(client: Client, name: bytes) -> grpc.Future:
    return client.channel.unary_unary("/v3lockpb.Lock/Lock").future(
        v3lockpb.LockRequest(name=name).SerializeToString(), timeout=120
    )


@pytest.mark.full
def test_mass_cancellation_does_not_fail_another_clients_call(tmp_path: Path) -> None:
    """All clients share the proxy's connection to the member, which tolerates only so many HTTP/2 stream resets.

    Cancelling more Lock calls than that limit must not close the connection under a call that still waits.
    """
    with (
        start_dualmode(tmp_path, flags=("--unsafe-no-fsync",)) as member,
        start_proxy(tmp_path, member.url) as proxy,
        Client(member.target) as direct,
        Client(proxy.target) as staying,
    ):

        def keys() -> int:
            return int(direct.Range(key=b"\0", range_end=b"\0", count_only=True).count)

        held = v3lockpb.LockResponse.FromString(lock(staying, b"mine").result())
        waiting = lock(staying, b"mine")
        leaving = [Client(proxy.target) for _ in range(26)]
        calls = [lock(client, b"%d" % number) for number, client in enumerate(leaving) for _ in range(50)]
        assert len(calls) - len(leaving) > HTTP2_RESET_BUDGET
        eventually(lambda: keys() == len(calls) + 2, "all lock calls are queued")
        for client in leaving:
            client.close()
        eventually(lambda: waiting.done() or keys() <= len(leaving) + 2, "the member has cancelled the abandoned calls")
        direct.DeleteRange(key=held.key)
        assert v3lockpb.LockResponse.FromString(waiting.result()).key.startswith(b"mine/")


def test_a_burst_across_a_leader_failure_applies_each_write_at_most_once(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new(dict.fromkeys("abc", "dualmode"))
        leader = cluster.wait_for_leader()
        with (
            start_proxy(tmp_path, cluster.endpoints(), flags=("--endpoint-policy=round-robin",)) as proxy,
            Client(proxy.target) as client,
        ):

            def burst(numbers: range) -> dict[bytes, grpc.Future]:
                keys = [b"key-%d" % number for number in numbers]
                return {key: client.begin("Put", etcdserverpb.PutRequest(key=key, value=key), 30) for key in keys}

            puts = burst(range(1500))
            puts[b"key-100"].result()
            cluster.kill(leader)
            eventually(lambda: cluster.leader() not in (None, leader), "a new leader")
            puts |= burst(range(1500, 1700))
            codes = {key: put.code() for key, put in puts.items()}
            stored = {kv.key: kv for kv in client.Range(key=b"key-", range_end=b"key.").kvs}
    assert set(codes.values()) <= {grpc.StatusCode.OK, grpc.StatusCode.UNAVAILABLE}, Counter(codes.values())
    assert codes[b"key-1699"] is grpc.StatusCode.OK
    assert all((kv.value, kv.version) == (key, 1) for key, kv in stored.items())
    acknowledged = {key: put.result().header.revision for key, put in puts.items() if codes[key] is grpc.StatusCode.OK}
    assert acknowledged == {key: stored[key].mod_revision for key in acknowledged}
