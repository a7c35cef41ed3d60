"""A proxy follows membership changes without failing its clients' calls."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest

from dualmode.api import etcdserverpb
from tests.interop import proxy_faults
from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.grpc_client import Client, stream_call
from tests.interop.proxy_process import ProxyProcess
from tests.interop.servers import DUALMODE, start_proxy

pytestmark = pytest.mark.interop


class Proxy(ProxyProcess):
    """A `dualmode proxy` process, configured with flags."""

    def __init__(self, directory: Path, *flags: str) -> None:
        listens = "--listen-client-urls=http://OWN"
        super().__init__(
            [*DUALMODE, "proxy", listens, f"--data-dir={directory / 'p.proxy'}", *flags], directory, "/version"
        )

    def has_said(self, text: str) -> bool:
        return text in self.process.log_path.read_text(errors="replace")


def puts(client: Client, key: str) -> bool:
    """Return whether a put succeeds."""
    try:
        client.Put(key=key.encode(), value=b"v")
    except grpc.RpcError:
        return False
    return True


def test_a_proxy_follows_member_replacement(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd", "e1": "etcd", "d0": "dualmode"})
        cluster.wait_for_leader()
        first = cluster.members["e0"]
        with Proxy(tmp_path, f"--initial-cluster=e0={first.peer_url}", "--proxy-refresh-interval=500") as proxy:
            client = Client(proxy.target)
            eventually(lambda: puts(client, "a"), "the first put")
            for number, (gone, program) in enumerate((("e0", "dualmode"), ("e1", "etcd"), ("d0", "etcd"))):
                cluster.add(f"n{number}", program)
                cluster.remove(gone)
                cluster.wait_for_leader()
                eventually(lambda number=number: puts(client, f"k{number}"), "a put after a replacement")
            client.close()
        # None of the configured endpoints is left; the proxy reconnects using its saved member list.
        with Proxy(tmp_path, f"--initial-cluster=e0={first.peer_url}") as proxy:
            client = Client(proxy.target)
            eventually(lambda: puts(client, "z"), "a put after a restart")
            found = {kv.key for kv in client.Range(key=b"k", range_end=b"l").kvs}
            assert found == {b"k0", b"k1", b"k2"}
            client.close()


def logs_in(client: Client) -> bool:
    """Return whether a login succeeds."""
    try:
        return bool(client.Authenticate(name="root", password="r").token)
    except grpc.RpcError:
        return False


@pytest.mark.parametrize("has_own_user", [True, False])
def test_a_proxy_follows_members_with_authentication_enabled(tmp_path: Path, has_own_user: bool) -> None:
    """The proxy lists the members as its own user, which needs no role, or with a client's login."""
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"d0": "dualmode", "d1": "dualmode", "d2": "dualmode"})
        cluster.wait_for_leader()
        for words in ("user add root:r", "user grant-role root root", "user add proxy:p", "auth enable"):
            cluster.ctl(*words.split())
        flags = ("--proxy-user=proxy:p",) if has_own_user else ()
        with Proxy(tmp_path, f"--endpoints={cluster.members['d0'].target}", *flags) as proxy:
            client = Client(proxy.target)
            if not has_own_user:
                eventually(lambda: proxy.has_said("cannot list the members"), "the log says that it cannot")
                assert client.Authenticate(name="root", password="r").token
            eventually(lambda: proxy.has_said("endpoints found"), "the other members are known")
            cluster.kill("d0")
            eventually(lambda: logs_in(client), "another member serves")
            client.close()


def test_a_proxy_fails_over_from_a_frozen_endpoint(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd", "e1": "etcd", "e2": "etcd"})
        cluster.wait_for_leader()
        flags = f"--endpoints={cluster.endpoints()}"
        with Proxy(tmp_path, flags) as proxy:
            client = Client(proxy.target)
            eventually(lambda: puts(client, "a"), "the first put")
            for name in list(cluster.members):
                with cluster.paused(name):
                    eventually(lambda name=name: puts(client, f"during-{name}"), "a put while a member is frozen")
                cluster.wait_for_leader()
            client.close()


def test_a_read_only_proxy(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd"})
        cluster.ctl("put", "a", "1")
        with Proxy(tmp_path, f"--endpoints={cluster.endpoints()}", "--proxy=readonly") as proxy:
            client = Client(proxy.target)
            assert client.Range(key=b"a").kvs[0].value == b"1"
            assert client.Txn(success=[]).succeeded
            for operation, status in (("request_range", 200), ("request_put", 501)):
                txn = {"success": [{operation: {"key": "YQ=="}}]}
                answer = httpx.post(f"http://{proxy.target}/v3/kv/txn", json=txn)
                assert answer.status_code == status
                assert status != 200 or answer.json()["responses"][0]["response_range"]["kvs"][0]["value"] == "MQ=="
            for call in (lambda: client.Put(key=b"a", value=b"2"), lambda: client.LeaseGrant(TTL=5)):
                with pytest.raises(grpc.RpcError) as caught:
                    call()
                assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED  # type: ignore[attr-defined]
            client.close()
        assert cluster.ctl("get", "a", "--print-value-only").stdout.strip() == "1"


def test_a_stopping_proxy_cancels_watches_without_waiting(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd"})
        with Proxy(tmp_path, f"--endpoints={cluster.endpoints()}") as proxy:
            client = Client(proxy.target)
            watch = stream_call(client.channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")
            may_end = threading.Event()

            def requests() -> Iterator[Any]:
                yield etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"a"))
                may_end.wait(60)

            responses = watch(requests())
            assert next(responses).created
            assert proxy.process.stop() == 0
            with pytest.raises(grpc.RpcError) as ended:
                next(responses)
            may_end.set()
            assert ended.value.details() == "etcdserver: server stopped"  # type: ignore[attr-defined]
            client.close()


@pytest.mark.parametrize("program", ["etcd", "dualmode"])
def test_injected_faults_behind_a_proxy(tmp_path: Path, program: str) -> None:
    """One round; `python -m tests.interop.proxy_faults` runs more."""
    counted = proxy_faults.run(tmp_path, program, 1)
    assert counted["acknowledged"] > 100
    assert counted["watches resumed"] > 0


@pytest.mark.slow
def test_a_proxy_leaves_a_draining_member_before_it_stops(tmp_path: Path) -> None:
    with Cluster(tmp_path, ("--drain-delay=10m",)) as cluster:
        cluster.start_new(dict.fromkeys("abc", "dualmode"))
        first = cluster.members["a"]
        with start_proxy(tmp_path, first.target) as proxy:

            def in_use() -> list[str]:
                listed = httpx.get(f"{proxy.url}/proxy/endpoints").json()["endpoints"]
                return [one["endpoint"] for one in listed if one["up"]] if len(listed) == 3 else []

            assert eventually(in_use, "the members are discovered") == [f"http://{first.target}"]
            first.signal(signal.SIGTERM)
            eventually(lambda: in_use() not in ([], [f"http://{first.target}"]), "the proxy fails over")
            assert first.running.is_alive
