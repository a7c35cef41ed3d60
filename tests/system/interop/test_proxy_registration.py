"""dualmode and etcd proxies that register under the same prefix."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.harness.grpc_client import Client
from tests.harness.proxy_process import ProxyProcess
from tests.harness.servers import DUALMODE, ETCD, ETCDCTL, Server, start_etcd
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

PREFIX = "___grpc_proxy_endpoint"
HOST = socket.gethostname()


class Proxy(ProxyProcess):
    """A `dualmode proxy` or `etcd grpc-proxy` process, configured with the flags that they share."""

    def __init__(self, program: str, directory: Path, endpoint: str, *flags: str) -> None:
        if program == "etcd":
            command = [str(ETCD), "grpc-proxy", "start", "--listen-addr=OWN"]
        else:
            command = [*DUALMODE, "proxy", "--listen-client-urls=http://OWN"]
        command += [f"--endpoints={endpoint}", f"--data-dir={directory}/OWN", *flags]
        super().__init__(command, directory, "/proxy/health")

    def members(self) -> Any:
        with Client(self.target) as client:
            return client.MemberList()

    def listed_addresses(self) -> set[tuple[str, str]]:
        return {(member.name, url) for member in self.members().members for url in member.clientURLs}


def registration_flags(ttl_seconds: int = 5) -> tuple[str, ...]:
    return f"--resolver-prefix={PREFIX}", f"--resolver-ttl={ttl_seconds}", "--advertise-client-url=OWN"


def registrations(etcd: Server, prefix: str = PREFIX) -> dict[str, tuple[Any, int]]:
    """Map each registered address to its value and lease."""
    with Client(etcd.target) as client:
        found = client.Range(key=prefix.encode(), range_end=prefix.encode() + b"\xff").kvs
    return {kv.key.decode().removeprefix(prefix + "/"): (json.loads(kv.value), kv.lease) for kv in found}


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Server]:
    with start_etcd(tmp_path) as server:
        yield server


def test_etcd_and_dualmode_proxies_see_each_other(tmp_path: Path, etcd: Server) -> None:
    """Proxies register their addresses under a key prefix in etcd, and MemberList then returns those proxies.

    Both programs write and read the same format.
    """
    with Proxy("etcd", tmp_path, etcd.target, *registration_flags()) as etcd_proxy:
        with (
            Proxy("dualmode", tmp_path, etcd.target, *registration_flags()) as dualmode_proxy,
            Proxy("dualmode", tmp_path, etcd.target, *registration_flags()) as second,
        ):
            all_three = {(HOST, proxy.target) for proxy in (dualmode_proxy, second, etcd_proxy)}
            for proxy in (dualmode_proxy, second, etcd_proxy):
                eventually(lambda proxy=proxy: proxy.listed_addresses() == all_three, "MemberList has all proxies")
            # The registrations differ only in their address.
            found = registrations(etcd)
            values = [{**value, "Addr": ""} for value, _ in found.values()]
            assert values[0] == values[1] == values[2]
            assert {value["Addr"] for value, _ in found.values()} == found.keys() == {url for _, url in all_three}
            assert not dualmode_proxy.members().HasField("header")
            assert not etcd_proxy.members().HasField("header")

            body = {"linearizable": True}
            responses = [
                httpx.post(f"http://{dualmode_proxy.target}{path}/cluster/member/list", json=body).json()
                for path in ("/v3", "/v3beta")
            ]
            expected = [{"name": HOST, "clientURLs": [address]} for address in sorted(found)]
            assert responses == [{"members": expected}] * 2
            outputs = [
                subprocess.run(
                    [ETCDCTL, f"--endpoints={proxy.target}", "member", "list"],
                    check=True, capture_output=True, text=True, timeout=20,
                ).stdout.splitlines()
                for proxy in (dualmode_proxy, etcd_proxy)
            ]  # fmt: skip
            assert sorted(outputs[0]) == sorted(outputs[1])
            # All other calls still go to the members.
            with Client(dualmode_proxy.target) as client:
                client.Put(key=b"a", value=b"1")
                assert client.Status().version == "3.5.1"
        # dualmode proxies deregister on shutdown, without waiting for the lease to expire.
        assert registrations(etcd).keys() == {etcd_proxy.target}
    with Proxy("dualmode", tmp_path, etcd.target, *registration_flags()) as dualmode_proxy:
        eventually(
            lambda: dualmode_proxy.listed_addresses() == {(HOST, dualmode_proxy.target)},
            "the lease of etcd's proxy expires",
        )


def test_a_registration_survives_member_failures(tmp_path: Path, etcd: Server) -> None:
    """A proxy registers its address as a key with a lease, here of 2 seconds.

    It registers again when the lease is revoked or etcd restarts, and deletes the key when it stops.
    """
    with Proxy("dualmode", tmp_path, etcd.target, *registration_flags(2)) as proxy:
        eventually(lambda: proxy.target in registrations(etcd), "the proxy registers")
        _, lease = registrations(etcd)[proxy.target]
        with Client(etcd.target) as client:
            assert client.LeaseTimeToLive(ID=lease).grantedTTL == 2
            client.LeaseRevoke(ID=lease)
        eventually(
            lambda: registrations(etcd).get(proxy.target, (0, lease))[1] != lease,
            "the proxy registers with a new lease",
        )
        etcd.stop()
        etcd.start()
        eventually(lambda: proxy.target in registrations(etcd), "the proxy registers after a restart")
        metrics = httpx.get(f"http://{proxy.target}/proxy/metrics").text
        assert "dualmode_proxy_announced 1\n" in metrics
    assert proxy.target not in registrations(etcd)


@pytest.mark.parametrize("program", ["etcd", "dualmode"])
def test_with_only_an_advertised_url_the_proxy_lists_itself(tmp_path: Path, etcd: Server, program: str) -> None:
    """MemberList returns the proxy, which registers no key in etcd. "OWN" is replaced with the proxy's address."""
    with Proxy(program, tmp_path, etcd.target, "--advertise-client-url=OWN") as proxy:
        assert proxy.listed_addresses() == {(HOST, proxy.target)}
    assert registrations(etcd) == {}


def test_without_an_advertised_url_the_real_members_are_listed(tmp_path: Path, etcd: Server) -> None:
    with Proxy("dualmode", tmp_path, etcd.target) as proxy:
        assert proxy.listed_addresses() == {("etcd", etcd.url)}
        assert proxy.members().HasField("header")


def test_a_registered_proxy_still_discovers_the_real_members(tmp_path: Path, etcd: Server) -> None:
    """A proxy that lists registered proxies to its clients still saves the members' URLs for its own use."""
    flags = (*registration_flags(), "--endpoints-auto-sync-interval=100ms")
    with Proxy("dualmode", tmp_path, etcd.target, *flags) as proxy:
        file = tmp_path / proxy.target / "proxy" / "cluster"

        def saved_urls() -> list[str]:
            """Return the saved client URLs; the file is written before the members are known."""
            return json.loads(file.read_text())["ClientURLs"] if file.exists() else []

        assert eventually(saved_urls, "the member list is saved") == [etcd.url]
