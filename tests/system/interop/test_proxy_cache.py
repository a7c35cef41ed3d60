"""The proxy's read cache in front of real members: hits, invalidation and isolation between users."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import httpx
import pytest

from dualmode.api import authpb, etcdserverpb
from tests.harness.grpc_client import Client, error_of
from tests.harness.servers import Server, start_dualmode, start_etcd, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop


@pytest.fixture(params=[start_etcd, start_dualmode], ids=["etcd", "dualmode"])
def member(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    start: Callable[..., Server] = request.param
    with start(tmp_path, flags=("--bcrypt-cost=4",)) as server:
        yield server


@pytest.fixture
def proxy(tmp_path: Path, member: Server) -> Iterator[Server]:
    with start_proxy(tmp_path, member.url, flags=("--cache-bytes=1000000",)) as server:
        yield server


def metric(proxy: Server, name: str) -> int:
    text = httpx.get(f"{proxy.url}/proxy/metrics").text
    found = re.search(rf"^{name} (\d+)", text, re.MULTILINE)
    assert found is not None, text
    return int(found[1])


def test_reads_are_served_from_the_cache_until_the_key_changes(member: Server, proxy: Server) -> None:
    with Client(member.target) as direct, Client(proxy.target) as client:
        direct.Put(key=b"a", value=b"1")
        for _ in range(3):
            assert client.Range(key=b"a", serializable=True).kvs[0].value == b"1"
            assert client.Range(key=b"a", range_end=b"c", serializable=True).count == 1
        assert metric(proxy, "etcd_grpc_proxy_cache_hits_total") == 4
        assert metric(proxy, "etcd_grpc_proxy_cache_keys_total") == 2
        direct.Put(key=b"a", value=b"2")
        assert client.Range(key=b"a").kvs[0].value == b"2"  # linearizable reads bypass the cache
        eventually(
            lambda: client.Range(key=b"a", serializable=True).kvs[0].value == b"2", "the cached response is invalidated"
        )
        direct.Put(key=b"b", value=b"1")
        eventually(
            lambda: client.Range(key=b"a", range_end=b"c", serializable=True).count == 2,
            "the cached response is invalidated",
        )
        direct.DeleteRange(key=b"a", range_end=b"c")
        eventually(
            lambda: client.Range(key=b"a", range_end=b"c", serializable=True).count == 0,
            "the cached response is invalidated",
        )


def test_losing_the_endpoint_clears_the_cache(member: Server, proxy: Server) -> None:
    with Client(member.target) as direct, Client(proxy.target) as client:
        direct.Put(key=b"a", value=b"1")
        assert client.Range(key=b"a", serializable=True).kvs[0].value == b"1"
        assert metric(proxy, "etcd_grpc_proxy_cache_keys_total") == 1
        member.stop()
        eventually(lambda: metric(proxy, "etcd_grpc_proxy_cache_keys_total") == 0, "the cache is empty")
        with pytest.raises(grpc.RpcError) as raised:
            client.call("Range", etcdserverpb.RangeRequest(key=b"a", serializable=True), timeout_seconds=1)
        assert raised.value.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)


def test_cached_responses_are_not_shared_between_users(member: Server, proxy: Server) -> None:
    """Only alice may read the key. Her second and third reads are the only cache hits."""
    admin = Client(member.target)
    admin.Put(key=b"a", value=b"secret")
    for name in ("root", "alice", "bob"):
        admin.UserAdd(name=name, password="p")
    admin.UserGrantRole(user="root", role="root")
    admin.RoleAdd(name="reader")
    admin.RoleGrantPermission(name="reader", perm=authpb.Permission(key=b"a"))
    admin.UserGrantRole(user="alice", role="reader")
    admin.AuthEnable()
    admin.close()
    with Client(proxy.target) as alice, Client(proxy.target) as bob, Client(proxy.target) as anonymous:
        alice.log_in("alice", "p")
        bob.log_in("bob", "p")
        for _ in range(3):
            assert alice.Range(key=b"a", serializable=True).kvs[0].value == b"secret"
            assert error_of(bob.Range, key=b"a", serializable=True)[0] is grpc.StatusCode.PERMISSION_DENIED
            assert error_of(anonymous.Range, key=b"a", serializable=True)[0] is grpc.StatusCode.INVALID_ARGUMENT
    assert metric(proxy, "etcd_grpc_proxy_cache_hits_total") == 2
