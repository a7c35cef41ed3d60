"""The sources of a proxy's endpoints, and its cluster file."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from dualmode.client.srv import SrvRecord
from dualmode.errors import PeerError, StartError
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.cluster_file import ClusterFile, KnownCluster
from dualmode.proxy.endpoints.member_discovery import MemberDiscovery
from dualmode.urls import Url, parse_url
from tests.proxy.settings import proxy_settings


class FakePeers(PeerClient):
    """The reachable members, by peer URL."""

    def __init__(self, members_by_url: dict[str, list[Member]]) -> None:
        super().__init__(None)
        self.members_by_url = members_by_url
        self.queried: list[str] = []

    async def members(self, url: str, timeout_seconds: float | None = None) -> tuple[int, list[Member]]:
        self.queried.append(url)
        if url not in self.members_by_url:
            raise PeerError(f"{url}: nobody is there")
        return 1, self.members_by_url[url]


class UnreachableUpstreams:
    """A stand-in for `Upstreams` whose endpoints are all unreachable."""

    ready = None
    targets: Sequence[Url] = ()

    def order(self) -> list[Url]:
        return list(self.targets)

    def set_targets(self, targets: Sequence[Url]) -> None:
        self.targets = targets


async def unreachable_registry(url: str) -> list[Url]:
    raise PeerError("nobody is there")


NO_IDENTITY: Any = None  # no member is reachable, so the identity is never used
ONE = Member(1, ("http://a:2380",), "one", ("http://a:2379", "nonsense", "http://a:2379"))
TWO = Member(2, ("http://b:2380",), "two", ("https://b:2379",))
LISTED = [parse_url("http://a:2379"), parse_url("https://b:2379")]


async def discover(
    directory: Path, *flags: str, peers: FakePeers | None = None, records: dict[str, list[SrvRecord]] | None = None
) -> list[Url]:
    """Start member discovery with the given flags, and return the endpoints in sorted order."""

    async def lookup(name: str) -> list[SrvRecord]:
        if records is None or name not in records:
            raise PeerError(f"error querying DNS SRV records for {name}: none")
        return records[name]

    discovery = MemberDiscovery(
        proxy_settings(*flags),
        ClusterFile(directory),
        peers or FakePeers({}),
        lookup,
        query_registry=unreachable_registry,
    )
    return sorted(await discovery.start())


async def test_configured_endpoints_need_no_discovery(tmp_path: Path) -> None:
    assert await discover(tmp_path, "--endpoints=http://x:1,https://y:2") == [
        parse_url("http://x:1"),
        parse_url("https://y:2"),
    ]


async def test_endpoints_are_discovered_from_peers_and_saved(tmp_path: Path) -> None:
    """`discover` starts member discovery and returns the endpoints. `LISTED` is the client URLs of ONE and TWO."""
    peers = FakePeers({"http://b:2380": [ONE, TWO]})
    assert await discover(tmp_path, "--initial-cluster=one=http://a:2380,two=http://b:2380", peers=peers) == LISTED
    assert peers.queried == ["http://a:2380", "http://b:2380"]
    assert json.loads((tmp_path / "cluster").read_text()) == {
        "PeerURLs": ["http://a:2380", "http://b:2380"],
        "ClientURLs": ["http://a:2379", "https://b:2379"],
        "ClusterID": "1",
        "Named": [],
    }
    assert (tmp_path / "cluster").stat().st_mode & 0o777 == 0o600
    # The next start uses the saved members, even if no peer responds.
    later = FakePeers({})
    assert await discover(tmp_path, "--initial-cluster=old=http://old:2380", peers=later) == LISTED
    assert later.queried == ["http://a:2380", "http://b:2380", "http://old:2380"]


async def test_unreachable_peers_yield_no_endpoints(tmp_path: Path) -> None:
    assert await discover(tmp_path, "--initial-cluster=one=http://a:2380") == []


async def test_a_cluster_file_written_by_etcd_is_read(tmp_path: Path) -> None:
    """etcd's proxy saves only peer URLs. The peer is queried for its members, whose client URL becomes the endpoint."""
    (tmp_path / "cluster").write_text('{"PeerURLs":["http://a:2380"]}')
    assert await discover(tmp_path, "--proxy=on", peers=FakePeers({"http://a:2380": [ONE]})) == LISTED[:1]


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.parametrize("text", ["", "[]", "{", '{"PeerURLs":["ftp://a"]}', '{"PeerURLs":[1]}', "[" * 10_000])
async def test_a_corrupt_cluster_file_prevents_startup(tmp_path: Path, text: str) -> None:
    (tmp_path / "cluster").write_text(text)
    with pytest.raises(StartError, match="remove it"):
        await discover(tmp_path, "--proxy=on")


def test_the_cluster_file_is_written_only_on_changes(tmp_path: Path) -> None:
    """The file is deleted after the first write, so its absence shows that the repeated write was skipped."""
    file, known = ClusterFile(tmp_path), KnownCluster(tuple(LISTED[:1]), tuple(LISTED))
    assert file.read() == KnownCluster()
    file.write(known)
    (tmp_path / "cluster").unlink()
    file.write(known)
    assert not (tmp_path / "cluster").exists()
    file.write(KnownCluster((), tuple(LISTED)))
    assert ClusterFile(tmp_path).read() == KnownCluster((), tuple(LISTED))


SECURE = "_etcd-client-ssl._tcp.example"
PLAIN = "_etcd-client._tcp.example"


async def test_endpoints_are_discovered_from_srv_records(tmp_path: Path) -> None:
    """`SECURE` and `PLAIN` are the SRV names for HTTPS and HTTP. The latter counts only with --insecure-discovery."""
    records = {SECURE: [SrvRecord("a", 1, 0, 0)], PLAIN: [SrvRecord("b", 2, 0, 0)]}
    assert await discover(tmp_path, "--discovery-srv=example", records=records) == [parse_url("https://a:1")]
    both = await discover(tmp_path, "--discovery-srv=example", "--insecure-discovery", records=records)
    assert both == [parse_url("http://b:2"), parse_url("https://a:1")]
    with pytest.raises(StartError, match="--insecure-discovery also accepts records for plain HTTP"):
        await discover(tmp_path, "--discovery-srv=example", records={PLAIN: [SrvRecord("b", 2, 0, 0)]})


async def test_srv_records_are_queried_at_each_start_with_the_file_as_fallback(tmp_path: Path) -> None:
    """The cluster file holds the endpoint of an earlier start. It is used only when the lookup finds no records."""
    saved = KnownCluster((), (parse_url("https://old:1"),), 7, ("srv::example",))
    ClusterFile(tmp_path).write(saved)
    records = {SECURE: [SrvRecord("new", 2, 0, 0)]}
    assert await discover(tmp_path, "--discovery-srv=example", records=records) == [parse_url("https://new:2")]
    assert await discover(tmp_path, "--discovery-srv=example") == [parse_url("https://old:1")]


async def test_srv_records_are_queried_again_when_no_endpoint_is_reachable(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    records = [SrvRecord("old", 1, 0, 0)]

    async def lookup(name: str) -> list[SrvRecord]:
        return list(records)

    discovery = MemberDiscovery(proxy_settings("--discovery-srv=example"), ClusterFile(tmp_path), FakePeers({}), lookup)
    assert await discovery.start() == [parse_url("https://old:1")]
    records[:] = [SrvRecord("new", 1, 0, 0)]
    upstreams: Any = UnreachableUpstreams()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(discovery.run, upstreams, NO_IDENTITY)
        discovery.refresh_now()  # a round has failed
        await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    assert upstreams.targets == [parse_url("https://new:1")]


async def test_a_member_that_advertises_the_name_of_its_srv_record_is_one_endpoint(tmp_path: Path) -> None:
    async def lookup(name: str) -> list[SrvRecord]:
        return [SrvRecord("a.test.", 1, 0, 0)]

    discovery = MemberDiscovery(proxy_settings("--discovery-srv=example"), ClusterFile(tmp_path), FakePeers({}), lookup)
    [named] = await discovery.start()
    discovery._note([Member(1, (), "a", ("https://a.test:1",)), Member(2, (), "b", ("https://b.test:1",))])
    assert discovery.rule.addresses() == [named, parse_url("https://b.test:1")]
    assert discovery.is_listed(named)


async def test_the_members_of_a_previous_cluster_are_no_longer_endpoints(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    discovery = MemberDiscovery(proxy_settings("--endpoints=http://a:2379"), ClusterFile(tmp_path), FakePeers({}))
    await discovery.start()
    discovery.rule.follow(1)
    discovery.rule.learn(LISTED)
    upstreams: Any = UnreachableUpstreams()
    upstreams.set_targets(discovery.rule.addresses())
    discovery.rule.follow(2)
    with trio.move_on_after(5):
        await discovery.run(upstreams, NO_IDENTITY)
    assert upstreams.targets == LISTED[:1]


URL = "http://registry/T"


async def test_a_discovery_url_is_queried_at_start_and_when_all_endpoints_fail(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    """The registry behind the discovery URL lists peer URLs, and those peers list the client URLs (`LISTED`).

    The registry of the `discover` helper is always unreachable.
    """
    registered, queried = ["http://a:2380"], list[str]()

    async def query_registry(url: str) -> list[Url]:
        queried.append(url)
        return [parse_url(peer_url) for peer_url in registered]

    peers = FakePeers({"http://a:2380": [ONE]})
    discovery = MemberDiscovery(
        proxy_settings(f"--discovery={URL}"), ClusterFile(tmp_path), peers, query_registry=query_registry
    )
    assert (await discovery.start(), queried) == (LISTED[:1], [URL])
    registered[:] = ["http://b:2380"]  # the cluster has moved
    peers.members_by_url = {"http://b:2380": [TWO]}
    upstreams: Any = UnreachableUpstreams()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(discovery.run, upstreams, NO_IDENTITY)
        for _ in range(60):
            discovery.refresh_now()  # a round has failed
            await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    assert upstreams.targets == LISTED[1:]
    assert queried == [URL] * 2  # a third-party service must not be queried on every round
    # The saved members replace an unreachable registry, but not the registry of another cluster.
    flags = f"--discovery={URL}", "--data-dir=x"
    assert await discover(tmp_path, *flags, peers=peers) == LISTED[1:]
    with pytest.raises(StartError, match="http://registry/U: nobody is there"):
        await discover(tmp_path, "--discovery=http://registry/U")


async def test_srv_records_are_ordered_by_priority(tmp_path: Path) -> None:
    """The arguments are `SrvRecord(host, port, priority, weight)`, and the lowest priority number comes first."""

    async def lookup(name: str) -> list[SrvRecord]:
        return [SrvRecord("spare", 1, 5, 100), SrvRecord("first", 1, 0, 1), SrvRecord("last", 1, 9, 0)]

    discovery = MemberDiscovery(proxy_settings("--discovery-srv=example"), ClusterFile(tmp_path), FakePeers({}), lookup)
    assert [url.host for url in await discovery.start()] == ["first", "spare", "last"]


async def test_discovered_endpoints_are_shuffled_so_that_proxies_start_with_different_ones(tmp_path: Path) -> None:
    members = [Member(number, (f"http://p{number}:1",), f"m{number}", (f"http://c{number}:1",)) for number in range(8)]
    peers, first = FakePeers({"http://p0:1": members}), set[Url]()
    while len(first) < 3:
        discovery = MemberDiscovery(proxy_settings("--initial-cluster=m0=http://p0:1"), ClusterFile(tmp_path), peers)
        first.add((await discovery.start())[0])
    assert first <= {parse_url(f"http://c{number}:1") for number in range(8)}


async def test_the_saved_cluster_id_is_discarded_when_the_endpoints_change(tmp_path: Path) -> None:
    """The file records cluster ID 7 for --endpoints=http://a:1. An ID of 0 means that any cluster is accepted."""
    ClusterFile(tmp_path).write(KnownCluster((), (), 7, ("http://a:1",)))
    for name, cluster_id in (("a", 7), ("b", 0)):
        discovery = MemberDiscovery(
            proxy_settings(f"--endpoints=http://{name}:1"), ClusterFile(tmp_path), FakePeers({})
        )
        assert await discovery.start() == [parse_url(f"http://{name}:1")]
        assert discovery.rule.cluster_id == cluster_id


async def test_a_peer_of_another_cluster_is_ignored(tmp_path: Path) -> None:
    """The saved cluster ID is 99, and the fake peers report 1."""
    ClusterFile(tmp_path).write(KnownCluster((parse_url("http://a:2380"),), (), 99))
    assert await discover(tmp_path, "--proxy=on", peers=FakePeers({"http://a:2380": [ONE]})) == []


def test_an_endpoint_counts_as_unlisted_only_once_a_member_list_has_been_followed(tmp_path: Path) -> None:
    discovery = MemberDiscovery(proxy_settings("--endpoints=http://x:1"), ClusterFile(tmp_path), FakePeers({}))
    assert discovery.is_listed(parse_url("http://x:1"))
    discovery.rule.learn(LISTED)
    assert [discovery.is_listed(url) for url in (LISTED[0], parse_url("http://x:1"))] == [True, False]
