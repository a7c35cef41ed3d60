"""A proxy does not trust addresses or clusters beyond those that its operator configured."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

import dualmode
from tests.client.authentication import enable_authentication
from tests.client.relay import Relay
from tests.harness.grpc_client import Client, error_of, try_put
from tests.harness.processes import ServerProcess, free_port, is_http_ok
from tests.harness.proxy_process import DualmodeProxy
from tests.harness.servers import ETCD, Server, make_certificates, start_dualmode, start_etcd, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

PUT = {"key": "aw==", "value": "dg=="}


def keys(client: Client) -> set[bytes]:
    return {bytes(kv.key) for kv in client.Range(key=b"\0", range_end=b"\0").kvs}


def restart_and_reconnect(server: Server, proxy: Client) -> None:
    """Kill and restart the member, and wait for the proxy to reconnect."""
    server.kill()
    server.restart_after_kill()
    eventually(lambda: not error_of(proxy.Range, key=b"x"), "a read succeeds after the restart")


def test_an_advertised_address_of_another_cluster_is_not_used(tmp_path: Path) -> None:
    """For example, `http://localhost:2379` is a different server on the proxy's machine."""
    with start_etcd(tmp_path, name="other") as other:
        advertise_flag = f"--advertise-client-urls={other.url.replace('127.0.0.1', 'localhost')}"
        with (
            start_etcd(tmp_path, flags=(advertise_flag,), name="named") as configured,
            start_proxy(tmp_path, configured.url) as proxy,
        ):
            client = Client(proxy.target)
            assert try_put(client, "before")
            restart_and_reconnect(configured, client)
            assert try_put(client, "after")
            assert keys(client) == keys(Client(configured.target)) == {b"before", b"after"}
            assert keys(Client(other.target)) == set()
            client.close()


@pytest.mark.full
def test_a_proxy_that_does_not_follow_serves_another_cluster_only_after_a_restart(tmp_path: Path) -> None:
    flags = ("--follow-new-cluster=false",)
    with start_etcd(tmp_path) as configured, start_proxy(tmp_path, configured.url, flags=flags) as proxy:
        client = Client(proxy.target)
        assert try_put(client, "mine")
        configured.stop()
        peer_url = f"http://127.0.0.1:{free_port()}"
        command = [
            str(ETCD),
            "--name=x",
            f"--data-dir={tmp_path / 'impostor'}",
            f"--listen-client-urls={configured.url}",
            f"--advertise-client-urls={configured.url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=x={peer_url}",
        ]
        impostor = ServerProcess(
            "impostor", command, tmp_path, lambda: is_http_ok("127.0.0.1", configured.port, "/health")
        )
        impostor.start()
        try:
            eventually(
                lambda: "it belongs to cluster" in proxy.process.log_tail(), "the proxy logs the cluster mismatch"
            )
            assert not try_put(client, "astray")
            assert httpx.post(f"{proxy.url}/v3/kv/put", json=PUT).status_code == 503
            assert keys(Client(configured.target)) == set()
            proxy.stop()
            proxy.start()
            assert httpx.post(f"{proxy.url}/v3/kv/put", json=PUT).status_code == 200
        finally:
            impostor.stop()
            client.close()


def test_a_proxy_behind_a_proxy_stays_in_its_namespace(tmp_path: Path) -> None:
    """The outer proxy must not discover the member and connect to it directly, which would bypass the namespace."""
    with start_etcd(tmp_path) as member:
        direct = Client(member.target)
        assert try_put(direct, "of-others")
        flags = ("--namespace=team/",)
        with (
            start_proxy(tmp_path, member.url, name="inner", flags=flags) as inner,
            start_proxy(tmp_path, inner.url, name="outer") as outer,
        ):
            client = Client(outer.target)
            assert try_put(client, "a")
            restart_and_reconnect(inner, client)
            assert try_put(client, "b")
            assert keys(client) == {b"a", b"b"}
            client.close()
        assert keys(direct) == {b"of-others", b"team/a", b"team/b"}
        direct.close()


def test_a_proxy_started_before_its_members_still_verifies_them(tmp_path: Path) -> None:
    """At startup, the proxy does not know that the members will serve clients over HTTPS."""
    trusted, untrusted = make_certificates(tmp_path / "trusted"), make_certificates(tmp_path / "untrusted")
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
        f"--cert-file={trusted.server_certificate}",
        f"--key-file={trusted.server_key}",
    ]
    member = ServerProcess("m", command, tmp_path, lambda: "ready to serve" in member.log_tail())
    proxies = [
        DualmodeProxy(tmp_path / name, f"--initial-cluster=m={peer_url}", f"--cacert={certificates.authority}")
        for name, certificates in (("right", trusted), ("wrong", untrusted))
    ]
    for name, proxy in zip(("right", "wrong"), proxies, strict=True):
        (tmp_path / name).mkdir()
        proxy.process.launch()
    try:
        member.start()
        right, wrong = proxies
        client = Client(right.target)
        eventually(lambda: try_put(client, "a"), "a put")
        assert httpx.post(f"http://{right.target}/v3/kv/put", json=PUT).status_code == 200
        eventually(lambda: "certificate" in wrong.process.log_tail(), "the proxy with the wrong CA logs the cause")
        distrusting_client = Client(wrong.target)
        assert not try_put(distrusting_client, "b")
        assert httpx.post(f"http://{wrong.target}/v3/kv/put", json=PUT).status_code == 503
        assert keys(client) == {b"a", b"k"}
        client.close()
        distrusting_client.close()
    finally:
        for process in (member, *(proxy.process for proxy in proxies)):
            process.stop()


@pytest.mark.parametrize("start", [start_dualmode, start_etcd])
def test_a_proxy_follows_a_new_cluster_only_once_its_revision_is_not_lower(tmp_path: Path, start) -> None:
    """Both clusters have authentication, so the proxy learns their revisions from a refused watch."""
    login = {"user": "root", "password": "secret"}
    with start(tmp_path, name="old") as old, start(tmp_path, name="new") as new, Relay(old.url) as relay:
        for member in (old, new):
            with dualmode.Client(member.url, timeout=60, **login) as client:
                if member is old:
                    client.put("key", "old")
                enable_authentication(client)
        with start_proxy(tmp_path, relay.url) as proxy, dualmode.Client(proxy.url, timeout=60, **login) as client:
            assert client.get("key").text == "old"
            relay.redirect(new.url)
            relay.inject("reset", "idle")
            log = proxy.process.log_path
            eventually(lambda: "set --follow-any-cluster" in log.read_text(), "the proxy refuses the new cluster")
            with pytest.raises(dualmode.EtcdError):
                client.get("key", timeout=2)
            with dualmode.Client(new.url, timeout=60, **login) as direct:
                direct.put("key", "new")
            assert client.get("key").text == "new"
