"""The sources of the gateway's remotes."""

from __future__ import annotations

import pytest

from dualmode.client.srv import SrvRecord
from dualmode.errors import PeerError, StartError
from dualmode.proxy.endpoints.srv import Remote
from dualmode.proxy.tcp.start import find_remotes
from dualmode.urls import parse_url
from tests.proxy.settings import proxy_settings

SECURE, PLAIN = "_etcd-client-ssl._tcp.example.org", "_etcd-client._tcp.example.org"


async def discover(*flags: str, **records: list[SrvRecord]) -> list[Remote]:
    async def lookup(name: str) -> list[SrvRecord]:
        key = name.split("._tcp")[0].removeprefix("_etcd-client").replace("-", "_")
        if key not in records:
            raise PeerError(f"error querying DNS SRV records for {name}: none")
        return records[key]

    return await find_remotes(proxy_settings("--mode=tcp", *flags), lookup)


async def test_configured_endpoints_are_dialled_without_their_scheme() -> None:
    found = await discover("--endpoints=https://x:1,y:2,unix:///run/z")
    assert [str(remote) for remote in found] == ["x:1", "y:2", "/run/z"]
    assert {(remote.priority, remote.weight) for remote in found} == {(0, 0)}


async def test_the_default_endpoint_is_the_member_on_localhost() -> None:
    assert [str(remote) for remote in await discover()] == ["127.0.0.1:2379"]


async def test_srv_records_provide_priorities_and_weights() -> None:
    """The keys stand for `_etcd-client-ssl` and `_etcd-client`. `SrvRecord` takes host, port, priority and weight."""
    records = {"_ssl": [SrvRecord("a.example.org", 2379, 1, 30)], "": [SrvRecord("b.example.org", 2379, 2, 0)]}
    secure = Remote(parse_url("https://a.example.org:2379"), 1, 30)
    assert await discover("--discovery-srv=example.org", **records) == [secure]
    plain = Remote(parse_url("http://b.example.org:2379"), 2, 0)
    assert await discover("--discovery-srv=example.org", "--insecure-discovery", **records) == [secure, plain]


async def test_discovery_srv_name_selects_the_srv_records_with_that_suffix() -> None:
    """The key "_ssl_blue" stands for the SRV name `_etcd-client-ssl-blue._tcp.example.org`."""
    records = {"_ssl_blue": [SrvRecord("a.example.org", 2379, 0, 0)]}
    found = await discover("--discovery-srv=example.org", "--discovery-srv-name=blue", **records)
    assert [str(remote) for remote in found] == ["a.example.org:2379"]


async def test_missing_srv_records_prevent_startup() -> None:
    with pytest.raises(StartError, match=rf"{SECURE}: none \(--insecure-discovery also accepts"):
        await discover("--discovery-srv=example.org")
    with pytest.raises(StartError, match=rf"{SECURE}: none; .*{PLAIN}: none$"):
        await discover("--discovery-srv=example.org", "--insecure-discovery")
