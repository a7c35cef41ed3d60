"""A proxy does not trust addresses or clusters beyond those that its operator configured."""

from __future__ import annotations

from pathlib import Path

import grpc
import httpx
import pytest

from tests.interop.clusters.cluster import eventually
from tests.interop.grpc_client import Client
from tests.interop.processes import ServerProcess, free_port, is_http_ok
from tests.interop.servers import ETCD, Server, make_certificates, start_etcd, start_proxy
from tests.interop.test_proxy_follows import Proxy, puts

pytestmark = pytest.mark.interop

PUT = {"key": "aw==", "value": "dg=="}


def keys(client: Client) -> set[bytes]:
    return {bytes(kv.key) for kv in client.Range(key=b"\0", range_end=b"\0").kvs}


def comes_back(server: Server, proxy: Client) -> None:
    """Kill and restart the member, and wait for the proxy to reconnect."""
    server.kill()
    server.restart_after_kill()

    def answers() -> bool:
        try:
            proxy.Range(key=b"x")
        except grpc.RpcError:
            return False
        return True

    eventually(answers, "an answer after the restart")


def test_an_advertised_address_of_another_cluster_is_not_used(tmp_path: Path) -> None:
    """For example, `http://localhost:2379` is a different server on the proxy's machine."""
    with start_etcd(tmp_path, name="other") as other:
        elsewhere = f"--advertise-client-urls={other.url.replace('127.0.0.1', 'localhost')}"
        with start_etcd(tmp_path, flags=(elsewhere,), name="named") as named, start_proxy(tmp_path, named.url) as proxy:
            client = Client(proxy.target)
            assert puts(client, "before")
            comes_back(named, client)
            assert puts(client, "after")
            assert keys(client) == keys(Client(named.target)) == {b"before", b"after"}
            assert keys(Client(other.target)) == set()
            client.close()


def test_a_cluster_that_replaces_another_is_served_only_after_a_restart(tmp_path: Path) -> None:
    with start_etcd(tmp_path) as named, start_proxy(tmp_path, named.url) as proxy:
        client = Client(proxy.target)
        assert puts(client, "mine")
        named.stop()
        peer_url = f"http://127.0.0.1:{free_port()}"
        command = [
            str(ETCD),
            "--name=x",
            f"--data-dir={tmp_path / 'impostor'}",
            f"--listen-client-urls={named.url}",
            f"--advertise-client-urls={named.url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=x={peer_url}",
        ]
        port = int(named.target.rpartition(":")[2])
        impostor = ServerProcess("impostor", command, tmp_path, lambda: is_http_ok("127.0.0.1", port, "/health"))
        impostor.start()
        try:
            eventually(lambda: "it belongs to cluster" in proxy.process.log_tail(), "the proxy says why")
            assert not puts(client, "astray")
            assert httpx.post(f"{proxy.url}/v3/kv/put", json=PUT).status_code == 503
            assert keys(Client(named.target)) == set()
            proxy.stop()
            proxy.start()
            assert httpx.post(f"{proxy.url}/v3/kv/put", json=PUT).status_code == 200
        finally:
            impostor.stop()
            client.close()


def test_a_proxy_behind_a_proxy_stays_in_its_namespace(tmp_path: Path) -> None:
    with start_etcd(tmp_path) as member:
        direct = Client(member.target)
        assert puts(direct, "of-others")
        flags = ("--namespace=team/",)
        with (
            start_proxy(tmp_path, member.url, name="inner", flags=flags) as inner,
            start_proxy(tmp_path, inner.url, name="outer") as outer,
        ):
            client = Client(outer.target)
            assert puts(client, "a")
            comes_back(inner, client)
            assert puts(client, "b")
            assert keys(client) == {b"a", b"b"}
            client.close()
        assert keys(direct) == {b"of-others", b"team/a", b"team/b"}
        direct.close()


def test_a_proxy_started_before_its_members_still_verifies_them(tmp_path: Path) -> None:
    """At startup, the proxy does not know that the members will serve clients over HTTPS."""
    theirs, others = make_certificates(tmp_path / "theirs"), make_certificates(tmp_path / "others")
    client_url, peer_url = f"https://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    command = [
        str(ETCD),
        "--name=m",
        f"--data-dir={tmp_path / 'm.etcd'}",
        f"--listen-client-urls={client_url}",
        f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        f"--initial-cluster=m={peer_url}",
        f"--cert-file={theirs.server_certificate}",
        f"--key-file={theirs.server_key}",
    ]
    member = ServerProcess("m", command, tmp_path, lambda: "ready to serve" in member.log_tail())
    proxies = [
        Proxy(tmp_path / name, f"--initial-cluster=m={peer_url}", f"--cacert={authority.authority}")
        for name, authority in (("right", theirs), ("wrong", others))
    ]
    for name, proxy in zip(("right", "wrong"), proxies, strict=True):
        (tmp_path / name).mkdir()
        proxy.process.launch()
    try:
        member.start()
        right, wrong = proxies
        client = Client(right.target)
        eventually(lambda: puts(client, "a"), "a put")
        assert httpx.post(f"http://{right.target}/v3/kv/put", json=PUT).status_code == 200
        eventually(lambda: "certificate" in wrong.process.log_tail(), "the other one says why")
        astray = Client(wrong.target)
        assert not puts(astray, "b")
        assert httpx.post(f"http://{wrong.target}/v3/kv/put", json=PUT).status_code == 503
        assert keys(client) == {b"a", b"k"}
        client.close()
        astray.close()
    finally:
        for process in (member, *(proxy.process for proxy in proxies)):
            process.stop()
