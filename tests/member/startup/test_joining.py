"""The checks before a member's first start, against reachable and unreachable peers on loopback."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from dualmode.errors import PeerError, StartError
from dualmode.member.startup.joining import FIRST_START_QUERY_SECONDS, check_is_new, check_own_urls, join, match_members
from dualmode.member.state import identity
from dualmode.peer import http_clients
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from tests.peer.fakes import CLUSTER, FakePeerService, PeerNode, running_peer

ONE, TWO = Member(1, ("http://a:1", "http://a:2"), "a"), Member(2, ("http://b:1",))
UNREACHABLE_URL = "http://127.0.0.1:1"


def test_members_are_matched_by_peer_url() -> None:
    """`match_members` takes the local name, --initial-cluster, the members that a peer lists, and the cluster ID."""
    found = match_members("new", {"old": ("http://a:2", "http://a:1"), "new": ("http://b:1",)}, [ONE, TWO], 9)
    assert (found.member_id, found.cluster_id, found.members) == (2, 9, (ONE, TWO))


@pytest.mark.parametrize(
    ("initial", "message"),
    [
        ({"old": ONE.peer_urls}, "couldn't find local name"),
        ({"new": ("http://b:1",)}, "member count is unequal"),
        ({"old": ("http://a:1",), "new": ("http://b:1",)}, "unmatched member"),
        ({"old": ONE.peer_urls, "new": ("http://c:1",)}, "unmatched member"),
    ],
)
def test_a_membership_mismatch_is_explained(initial: dict[str, tuple[str, ...]], message: str) -> None:
    """`initial` is --initial-cluster. The running cluster has ONE (http://a:1 and a:2) and TWO (http://b:1)."""
    with pytest.raises(StartError, match=message):
        match_members("new", initial, [ONE, TWO], 9)


def test_a_hostname_matches_a_member_listed_by_address() -> None:
    addresses = {"http://a:1": frozenset(("10.0.0.1",)), "http://10.0.0.1:1": frozenset(("10.0.0.1",))}
    members = [Member(1, ("http://10.0.0.1:1",)), TWO]
    initial = {"old": ("http://a:1",), "new": ("http://b:1",)}
    assert match_members("new", initial, members, 9, addresses).member_id == 2
    with pytest.raises(StartError, match="unmatched member"):
        match_members("new", initial, members, 9)
    twice = {"old": ("http://a:1", "http://a:1"), "new": ("http://b:1",)}
    with pytest.raises(StartError, match="unmatched member"):
        match_members("new", twice, members, 9, addresses)


async def test_advertised_peer_urls_must_match_the_initial_cluster() -> None:
    async def resolve(host: str, port: int) -> set[tuple[str, int]]:
        return {("10.0.0.1", port)} if host in ("a", "10.0.0.1") else set()

    initial = {"m": ("http://a:1",), "other": ("http://b:1",)}
    await check_own_urls("m", initial, ["http://a:1"], resolve)
    await check_own_urls("m", initial, ["http://10.0.0.1:1"], resolve)
    for advertised in (["http://a:2"], ["https://a:1"], ["http://a:1", "http://c:1"]):
        with pytest.raises(StartError, match="but missing from --initial-"):
            await check_own_urls("m", initial, advertised, resolve)


async def test_an_unlisted_name_is_rejected_before_peers_are_contacted() -> None:
    with pytest.raises(StartError, match=r'local name "m" .* it has a, b, and --name has to be one of them'):
        await check_own_urls("m", {"b": ("http://b:1",), "a": ("http://a:1",)}, ["http://a:1"], resolve_nothing)


async def test_a_duplicate_member_name_is_reported() -> None:
    """`member add` prints both under one name, which --initial-cluster reads as one member with two URLs."""
    initial = {"m": ("http://a:1", "http://b:1"), "other": ("http://c:1",)}
    with pytest.raises(StartError, match="another member is named m, give this one a unique --name"):
        await check_own_urls("m", initial, ["http://b:1"], resolve_nothing)
    with pytest.raises(StartError) as caught:
        await check_own_urls("m", initial, ["http://d:1"], resolve_nothing)
    assert "another member" not in str(caught.value)


async def resolve_nothing(host: str, port: int) -> set[tuple[str, int]]:
    return set()


@pytest.fixture
async def peer(tmp_path: Path) -> AsyncIterator[PeerNode]:
    async with running_peer(1, tmp_path) as peer:
        yield peer


def stub_responses(monkeypatch: pytest.MonkeyPatch, members: list[Member], version: str = "3.6.0") -> None:
    """Make the peer report these members and this version."""
    monkeypatch.setattr(FakePeerService, "members", lambda self: members)
    monkeypatch.setattr(FakePeerService, "versions", lambda self: {"etcdserver": version, "etcdcluster": version})


async def test_joining_tries_the_next_peer_if_one_does_not_respond(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = Member(1, (UNREACHABLE_URL, peer.url), "old"), Member(2, ("http://new:1",))
    stub_responses(monkeypatch, [old, new])
    joined = await join("new", {"old": old.peer_urls, "new": new.peer_urls}, PeerClient(None))
    assert (joined.member_id, joined.cluster_id) == (2, CLUSTER)


async def test_a_busy_peer_is_retried(peer: PeerNode, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = Member(1, (peer.url,), "old"), Member(2, ("http://new:1",))
    stub_responses(monkeypatch, [old, new])
    client, real_members = PeerClient(None), PeerClient.members
    queried: list[str] = []

    async def members(self: PeerClient, url: str) -> tuple[int, list[Member]]:
        queried.append(url)
        if len(queried) == 1:
            raise PeerError(f"{url}: no response within 5 s")
        return await real_members(self, url)

    monkeypatch.setattr(PeerClient, "members", members)
    joined = await join("new", {"old": old.peer_urls, "new": new.peer_urls}, client)
    assert (joined.member_id, queried) == (2, [peer.url, peer.url])


async def test_joining_fails_if_no_peer_responds() -> None:
    with pytest.raises(StartError, match="cannot fetch cluster info from peer urls"):
        await join("new", {"old": (UNREACHABLE_URL,), "new": ("http://new:1",)}, PeerClient(None))
    with pytest.raises(StartError, match="lists no other member"):
        await join("new", {"new": ("http://new:1",)}, PeerClient(None))


@pytest.mark.parametrize("version", ["4.0.0", "2.3.0", "not_decided", ""])
async def test_joining_a_cluster_of_an_incompatible_version_fails(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    old, new = Member(1, (peer.url,), "old"), Member(2, ("http://new:1",))
    stub_responses(monkeypatch, [old, new], version)
    with pytest.raises(StartError, match="incompatible with current running cluster"):
        await join("new", {"old": old.peer_urls, "new": new.peer_urls}, PeerClient(None))


async def test_joining_resolves_hostnames_to_member_addresses(peer: PeerNode, monkeypatch: pytest.MonkeyPatch) -> None:
    async def resolve(host: str, port: int) -> set[tuple[str, int]]:
        return {({"old": "127.0.0.1", "new": "10.0.0.2"}.get(host, host), port)}

    port = peer.url.rpartition(":")[2]
    stub_responses(monkeypatch, [Member(1, (f"http://old:{port}",), "old"), Member(2, ("http://10.0.0.2:1",))])
    initial = {"old": (peer.url,), "new": ("http://new:1",)}
    assert (await join("new", initial, PeerClient(None), resolve)).member_id == 2


async def test_a_member_can_join_a_cluster_that_is_downgrading_to_its_version(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This member supports 3.7. It may join a 3.8 cluster only while a downgrade is enabled, and never a 3.9 one."""
    old, new = Member(1, (peer.url,), "old"), Member(2, ("http://new:1",))
    initial = {"old": old.peer_urls, "new": new.peer_urls}
    supported, too_new = (False, "3.7.0", True), (False, "3.8.0", False)
    for enabled, version, joins in (supported, too_new, (True, "3.8.0", True), (True, "3.9.0", False)):
        stub_responses(monkeypatch, [old, new], version)
        monkeypatch.setattr(FakePeerService, "is_downgrade_enabled", lambda self, enabled=enabled: enabled)
        if joins:
            assert (await join("new", initial, PeerClient(None))).member_id == 2
        else:
            with pytest.raises(StartError, match=r"incompatible .*`dualmode ctl downgrade enable 3\.7"):
                await join("new", initial, PeerClient(None))


async def test_a_former_member_without_data_gets_instructions_to_rejoin(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, own = Member(1, (peer.url,), "old"), Member(0xBEEF, ("http://new:1",), "new", ("http://new:2",))
    stub_responses(monkeypatch, [old, own])
    with pytest.raises(StartError, match=r"member remove beef`; .* member add new --peer-urls=http://new:1`; "):
        await join("new", {"old": old.peer_urls, "new": own.peer_urls}, PeerClient(None))


async def test_a_member_that_lost_its_data_cannot_bootstrap_again_if_a_peer_knows_that_it_has_run(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = ("http://new:1",)
    own_id = identity.member_id(urls, "token")
    initial = {"old": (peer.url, UNREACHABLE_URL), "new": urls}
    stub_responses(monkeypatch, [Member(own_id, urls)])
    await check_is_new("new", initial, "token", PeerClient(None))  # it has never published anything
    stub_responses(monkeypatch, [Member(own_id, urls, "new", ("http://new:2",))])
    with pytest.raises(StartError, match="has already been bootstrapped"):
        await check_is_new("new", initial, "token", PeerClient(None))
    await check_is_new("new", {"old": (UNREACHABLE_URL,), "new": urls}, "token", PeerClient(None))


@pytest.mark.slow
async def test_a_slow_start_of_the_http_client_does_not_pass_for_silent_peers(
    peer: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On an overloaded machine, importing httpx and loading certificates take longer than a peer may."""
    urls = ("http://new:1",)
    stub_responses(monkeypatch, [Member(identity.member_id(urls, "token"), urls, "new", ("http://new:2",))])
    real_new_client = http_clients.new_client

    def new_client(*arguments, **options):
        time.sleep(FIRST_START_QUERY_SECONDS)
        return real_new_client(*arguments, **options)

    monkeypatch.setattr(http_clients, "new_client", new_client)
    with pytest.raises(StartError, match="has already been bootstrapped"):
        await check_is_new("new", {"old": (peer.url,), "new": urls}, "token", PeerClient(None))


def test_joining_matches_all_members_by_url() -> None:
    """Member "b" takes its ID and the cluster ID (99) from a peer's list, although the names there differ."""
    listed = [Member(7, ("http://a:1", "http://a:2"), "old-name"), Member(8, ("http://b:1",))]
    joined = match_members("b", {"a": ("http://a:2", "http://a:1"), "b": ("http://b:1",)}, listed, 99)
    assert (joined.member_id, joined.cluster_id, joined.members) == (8, 99, tuple(listed))


@pytest.mark.parametrize(
    ("initial", "message"),
    [
        ({"a": ("http://a:1",)}, 'couldn\'t find local name "b" in the initial cluster configuration'),
        ({"b": ("http://b:1",)}, "member count is unequal"),
        ({"a": ("http://x:1",), "b": ("http://b:1",)}, "unmatched member while checking PeerURLs"),
    ],
)
def test_joining_a_mismatched_cluster_fails(initial: dict[str, tuple[str, ...]], message: str) -> None:
    listed = [Member(7, ("http://a:1",)), Member(8, ("http://b:1",))]
    with pytest.raises(StartError, match=message):
        match_members("b", initial, listed, 99)
