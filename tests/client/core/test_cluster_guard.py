"""A client stays with its cluster, whichever address leads to another one."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

import dualmode
from dualmode.client.allowed_addresses import OTHER_CLUSTER_DIALS
from dualmode.client.core.cluster_guard import ClusterGuard
from dualmode.embed.ports import Port
from dualmode.urls import parse_url
from tests.client.authentication import enable_authentication
from tests.client.programs import OpenClient, on_asyncio, on_every_driver
from tests.client.relay import Relay
from tests.harness.servers import Server, start_etcd
from tests.harness.waiting import eventually, until

A, B, C = (parse_url(f"http://{name}:1") for name in "abc")


@pytest.fixture(scope="module")
def own_member() -> Iterator[dualmode.Member]:
    with dualmode.Member() as member:
        yield member


@pytest.fixture
def other_member() -> Iterator[dualmode.Member]:
    with dualmode.Member(bcrypt_cost=4) as member:
        yield member


def revision_of(member: dualmode.Member) -> int:
    with member.client() as client:
        return client.status().revision


async def is_refused(client: dualmode.AsyncClient) -> bool:
    """Try to write, and return whether the attempt was refused because of the cluster ID."""
    try:
        await client.put("order", "1", timeout=0.5)
    except dualmode.EtcdError as error:
        return "it belongs to cluster" in " ".join([error.message, *getattr(error, "__notes__", ())])
    raise AssertionError("the write succeeded")


@pytest.mark.slow
@on_every_driver
def test_an_advertised_address_of_another_cluster_is_never_used(run, other_member: dualmode.Member) -> None:
    """The member wrongly advertises another cluster's URL. While it is down, writes fail on the cluster ID check.

    The other cluster stays at revision 1, so nothing was written to it.
    """
    port = Port()
    url = port.url("http")

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=60) as client:
            assert await client.sync_endpoints() == [url, other_member.url]
            member.kill()
            await until(lambda: is_refused(client))
            member.start()
            await client.put("order", "2")

    with dualmode.Member(listen_client_urls=url, advertise_client_urls=[url, other_member.url]) as member:
        run(program)
    port.release()
    assert revision_of(other_member) == 1


@pytest.mark.slow
@on_every_driver
def test_an_endpoint_that_is_reused_by_another_cluster_is_skipped(
    run, own_member: dualmode.Member, other_member: dualmode.Member
) -> None:
    """The first endpoint is a TCP relay that is repointed at another cluster, which must stay at revision 1."""

    async def program(open_client: OpenClient) -> None:
        async with open_client(relay.url, own_member.url, timeout=60) as client, client.watch("reused") as events:
            await client.put("reused", "1")
            assert (await events.next(60)).text == "1"
            relay.redirect(other_member.url)
            relay.inject("reset", "idle")
            assert (await client.get("reused")).text == "1"
            await client.put("reused", "2")
            assert (await events.next(60)).text == "2"

    with Relay(own_member.url) as relay:
        run(program)
    assert revision_of(other_member) == 1


@pytest.mark.slow
@on_every_driver
def test_a_client_dials_past_a_stray_backend_but_follows_a_replacement(
    run, own_member: dualmode.Member, other_member: dualmode.Member
) -> None:
    """The relay is the client's only endpoint, and plays a load balancer that restarts."""

    async def program(open_client: OpenClient) -> None:
        async with open_client(relay.url, timeout=60, follow_any_cluster=True) as client:
            await client.put("balanced", "1")
            relay.detour(other_member.url, OTHER_CLUSTER_DIALS - 1)
            relay.inject("reset", "idle")
            assert await client.get("balanced") is not None
            relay.redirect(other_member.url)
            relay.inject("reset", "idle")
            assert await client.get("balanced") is None

    with Relay(own_member.url) as relay:
        run(program)


@pytest.mark.slow
@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize("seen_by", ["call", "watch"])
def test_a_client_follows_a_new_cluster_only_once_its_revision_is_not_lower(
    other_member: dualmode.Member, seen_by: str, has_users: bool
) -> None:
    login = {"user": "root", "password": "secret"} if has_users else {}
    with dualmode.Member(bcrypt_cost=4) as member, Relay(member.url) as relay:
        for one in (member, other_member) if has_users else ():
            with one.client() as client:
                enable_authentication(client)
        with dualmode.Client(relay.url, **login) as client, member.client(**login) as old:
            with client.watch("key") as events:
                (client if seen_by == "call" else old).put("key", "old")
                assert seen_by == "call" or events.next(60)
            relay.redirect(other_member.url)
            relay.inject("reset", "idle")

            def names_the_cause():
                with pytest.raises(dualmode.EtcdError) as raised:  # On a slow machine, the check itself may time out.
                    client.get("key", timeout=2)
                return re.search(r"its revision is lower.*pass follow_any_cluster=True", str(raised.value))

            eventually(names_the_cause, "the error names the cause")
            with other_member.client(**login) as new:
                new.put("key", "new")
            assert client.get("key").text == "new"


@pytest.mark.slow
def test_a_client_remembers_its_cluster_id_on_a_new_event_loop(other_member: dualmode.Member) -> None:
    """Each `on_asyncio` runs a new loop. Once its own member is gone, the client refuses the other cluster."""
    with dualmode.Member() as member:
        client = dualmode.AsyncClient(member.url, other_member.url, timeout=60)
        on_asyncio(lambda _: client.put("a", "1"))
    on_asyncio(lambda _: until(lambda: is_refused(client)))
    assert revision_of(other_member) == 1


@pytest.mark.slow
@pytest.mark.parametrize("program", ["dualmode", "etcd"])
def test_another_cluster_with_authentication_gets_no_password(
    program: str, other_member: dualmode.Member, tmp_path
) -> None:
    """The relay to the other cluster sets `was_injected` if any request contains the password."""
    with (
        dualmode.Member(bcrypt_cost=4) as member,
        other_member if program == "dualmode" else start_etcd(tmp_path) as foreign,
        Relay(foreign.url) as relay,
    ):
        for url in (member.url, foreign.url):
            with dualmode.Client(url, timeout=60) as client:
                enable_authentication(client)
        client = dualmode.AsyncClient(member.url, relay.url, user="root", password="secret", timeout=60)
        on_asyncio(lambda _: client.put("a", "1"))
        member.kill()
        relay.inject("stall", "request", b"secret")
        on_asyncio(lambda _: until(lambda: is_refused(client)))  # the new loop has to log in
        assert not relay.was_injected


@pytest.mark.slow
@on_every_driver
def test_a_client_switches_clusters_when_all_configured_endpoints_lead_to_a_new_one(
    run, own_member: dualmode.Member, other_member: dualmode.Member, caplog: pytest.LogCaptureFixture
) -> None:
    """Both endpoints are TCP relays that are repointed. Calls follow them, but the open watch cannot resume."""

    async def program(open_client: OpenClient) -> None:
        opening = open_client(first.url, second.url, timeout=60, follow_any_cluster=True)
        async with opening as client, client.watch("replaced") as events:
            await client.put("replaced", "1")
            await events.next(60)
            for relay in (first, second):
                relay.redirect(other_member.url)
            first.inject("reset", "idle")
            assert await client.get("replaced") is None
            with pytest.raises(dualmode.CompactedError, match="restored or replaced"):
                await events.next(60)

    with Relay(own_member.url) as first, Relay(own_member.url) as second:
        run(program)
    assert "now lead to cluster" in caplog.text


@pytest.mark.slow
@on_every_driver
def test_a_member_list_is_followed_only_from_an_advertised_address(
    run, etcd: Server, own_member: dualmode.Member
) -> None:
    """No member advertises the relay's address, so none is added. `localhost` resolves to an advertised address."""

    async def program(open_client: OpenClient) -> None:
        async with open_client(relay.url, timeout=60) as client:
            assert await client.sync_endpoints() == [relay.url]
        by_name = own_member.url.replace("127.0.0.1", "localhost")
        async with open_client(by_name, timeout=60) as client:
            assert await client.sync_endpoints() == [by_name, own_member.url]

    with Relay(etcd.url) as relay:
        run(program)


@pytest.mark.parametrize(
    ("round_of_attempts", "cluster_id"),
    [
        ({A: 2, B: 2, C: 2}, 2),
        ({A: 2, B: 2, C: None}, 2),
        ({A: 2, B: None, C: None}, 1),  # one stray endpoint during an outage
        ({A: 2, B: 3, C: None}, 1),
        ({A: 2, B: 2, C: 1}, 1),  # the cluster is still reachable
        ({A: 2, B: 2}, 1),  # the cluster may still be reachable
    ],
)
def test_only_a_majority_of_the_configured_endpoints_replaces_an_unreachable_cluster(
    round_of_attempts: dict, cluster_id: int
) -> None:
    """Each case maps endpoints to the cluster ID that they report (None if unreachable). The client starts on 1."""
    guard = ClusterGuard([A, B, C])
    assert not guard.admit(A, 1)
    for url, reported in round_of_attempts.items():
        if reported is None or all(guard.admit(url, reported) for _ in range(OTHER_CLUSTER_DIALS)):
            guard.note_unusable(url)
            guard.follow_replacement([A, B, C])
    assert guard.rule.cluster_id == cluster_id


def test_a_refused_endpoint_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """`admit(url, cluster_id)` returns the reason for a refusal, if any. The first ID selects the cluster."""
    guard = ClusterGuard([A, B])
    assert [bool(guard.admit(*report)) for report in ((A, 1), (B, 2), (B, 2))] == [False, True, True]
    assert caplog.text.count("http://b:1: it belongs to cluster 2, and this client uses 1") == 1


def test_only_a_configured_endpoint_may_withhold_its_cluster_id() -> None:
    """`admit` returns the reason for a refusal, or an empty string. An ID of 0 means that none was reported."""
    guard = ClusterGuard([A, B])
    assert (guard.admit(A, 1), guard.admit(B, 0), guard.admit(C, 0)) == ("", "", "it does not report its cluster ID")


@pytest.mark.parametrize("urls", [[A], [A, B]])
@pytest.mark.parametrize(("failed_dials", "cluster_id"), [(1, 2), (3, 2), (4, 1)])
def test_backends_that_are_down_do_not_hide_a_replacement(urls: list, failed_dials: int, cluster_id: int) -> None:
    """Each endpoint is a load balancer. After every dial that reaches cluster 2, the next `failed_dials` fail."""
    guard = ClusterGuard(urls)
    assert not guard.admit(A, 1)
    for dial in range(OTHER_CLUSTER_DIALS * failed_dials):
        for url in urls:
            if dial % failed_dials or guard.admit(url, 2):
                guard.note_unusable(url)
                guard.follow_replacement(urls)
    assert guard.rule.cluster_id == cluster_id
