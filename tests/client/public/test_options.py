"""Key ranges, nested transactions, leases on writes, namespaces, permissions and endpoint management."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import Any

import pytest

import dualmode
from dualmode import Delete, Get, Key, Put, Txn
from dualmode.client.core.endpoints import servers_of, synchronized
from dualmode.embed.member import wait_until
from dualmode.main import main
from tests.client.authentication import enable_authentication
from tests.client.programs import OpenClient, on_every_driver
from tests.harness.servers import Server


@pytest.fixture
def client(url: str) -> Iterator[dualmode.Client]:
    """A client of an empty namespace."""
    with dualmode.Client(url, namespace=f"options-{os.urandom(4).hex()}/") as client:
        yield client


def names(keys: Any) -> str:
    return "".join(kv.name for kv in keys)


def test_watches_deletions_and_transactions_accept_key_ranges(client: dualmode.Client) -> None:
    with client.watch("b", end="d") as events:
        client.transact(then=[Put(name, "1") for name in "abcde"])
        assert names([events.next(30), events.next(30)]) == "bc"
        assert names(client.delete_range("a", "c", previous=True).previous) == "ab"
        assert events.next(30).is_delete
    assert not client.transact(Key("a", end="d").is_missing)
    result = client.transact(Key("", prefix=True).value == "1", then=[Delete("e", end="\0"), Get("a", end="z")])
    assert (result.responses[0].deleted, names(result.responses[1])) == (1, "cd")
    with pytest.raises(ValueError, match="cannot be combined"):
        client.watch("a", prefix=True, end="b")
    with pytest.raises(ValueError, match="empty `end`"):
        client.delete_range("a", "")


def test_a_nested_transaction_returns_its_own_result(client: dualmode.Client) -> None:
    client.put("a", "1")
    inner = Txn(Key("a").value == "2", then=[Put("b", "no")], otherwise=[Put("b", "yes"), Get("a")])
    result = client.transact(Key("a").exists, then=[inner])
    (nested,) = result.responses
    assert (bool(result), bool(nested), nested.revision) == (True, False, result.revision)
    assert (nested.responses[0].revision, names(nested.responses[1])) == (result.revision, "a")
    assert client.get("b").text == "yes"


def test_ignore_lease_keeps_the_lease(client: dualmode.Client) -> None:
    with client.lease(60) as lease:
        client.put("a", "1", lease=lease)
        client.put("a", "2", ignore_lease=True)
        assert client.replace("a", "2", "3", ignore_lease=True)
        assert client.get("a").lease == lease.id
        with pytest.raises(ValueError, match="cannot be combined"):
            client.put("a", "4", lease=lease, ignore_lease=True)
        assert client.replace("a", "3", "4")
        assert client.get("a").lease == 0


@on_every_driver
def test_a_namespace_confines_every_call(run, url: str) -> None:
    root = f"space-{os.urandom(4).hex()}"

    async def program(open_client: OpenClient) -> None:
        async with open_client(url) as plain, open_client(url, namespace=f"{root}/") as client:
            assert await client.count("") == 0
            async with client.lease(60) as lease, client.watch("", prefix=True, previous=True) as events:
                for suffix in (".", "0"):  # these sort just before and after the namespace
                    await plain.put(root + suffix, "x", lease=lease)
                await client.put("a", "1", lease=lease)
                assert (await client.put("a", "2", lease=lease, previous=True)).previous.key == b"a"
                assert [(await events.next(30)).key, (await events.next(30)).previous.key] == [b"a", b"a"]
                assert (await plain.get(f"{root}/a")).text == "2"
                assert (await client.lease_info(lease)).keys == (b"a",)
                assert names(await client.get_range("", "\0")) == names([kv async for kv in client.scan("")]) == "a"
                async with client.campaign("e", "me") as leadership, client.mirror("") as mirror:
                    assert await client.transact(leadership.condition)
                    assert list(mirror) == [b"a", leadership.key]
                    assert (await plain.leader(f"{root}/e")).text == (await client.leader("e")).text == "me"
                with pytest.raises(dualmode.EtcdError, match="key is not provided"):
                    await client.put("", "x")
                assert (await client.delete_prefix("")).deleted == 1
                assert await plain.count(root) == 2

    run(program)


def test_permissions_and_roles_can_be_revoked(client: dualmode.Client) -> None:
    users = client.users
    users.add_role("r")
    users.add("u", "x")
    users.grant_role("u", "r")
    users.grant_permission("r", "a", access="read", prefix=True)
    users.grant_permission("r", "k", access="write")
    assert users.permissions_of("r") == [("read", b"a", b"b"), ("write", b"k", None)]
    users.revoke_permission("r", "a", end="b")
    users.revoke_role("u", "r")
    assert (users.permissions_of("r"), users.roles_of("u")) == ([("write", b"k", None)], [])
    with pytest.raises(ValueError, match="access must be"):
        users.grant_permission("r", "k", access="all")
    users.remove("u")
    users.remove_role("r")


@pytest.mark.slow
def test_no_user_gets_an_empty_password() -> None:
    with dualmode.Member(bcrypt_cost=4) as member, member.client() as client:
        client.users.add("anna", None)
        for change in (client.users.add, client.users.change_password):
            with pytest.raises(ValueError, match="the password is empty"):
                change("ben", "")
        assert main(["ctl", f"--endpoints={member.url}", "user", "add", "ben:"], {}) == 128
        assert client.users.names() == ["anna"]
        with pytest.raises(dualmode.EtcdError, match="password"):
            client.users.change_password("anna", "She was created without one.")


@pytest.mark.slow
def test_a_user_logs_in_once_and_again_when_authentication_is_enabled() -> None:
    """The first login finds authentication disabled. Once it is enabled, eight threads share one more login."""
    methods: list[str] = []

    def trace(call: dualmode.Call) -> Any:
        return nullcontext(methods.append(call.method.rpartition("/")[2]))

    with dualmode.Member(bcrypt_cost=4) as member, member.client(user="root", password="x", trace=trace) as client:
        enable_authentication(client, "x")
        assert methods.count("Authenticate") == 1
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda _: client.watch("a").close() or client.put("a", "b"), range(8)))
        assert methods.count("Authenticate") == 2


@pytest.mark.full
def test_endpoints_follow_the_membership_and_the_leader_can_be_moved() -> None:
    with dualmode.Cluster() as cluster:
        first, target = cluster.followers
        with first.client(timeout=60) as client, first.client(timeout=60, auto_sync_interval=0.5) as syncing:
            member = next(peer for peer in client.members() if peer.name == target.name)
            with pytest.raises(dualmode.EtcdError, match="not leader"):
                client.move_leader(member)
            assert sorted(client.sync_endpoints()) == sorted(cluster.endpoints)
            client.move_leader(member)
            assert cluster.leader is target

            syncing.put("a", "1")
            wait_until(lambda: len(syncing.endpoints) == 3, 60, "the endpoints were not synchronized")
            cluster.isolate(first)
            with first.client() as isolated:
                wait_until(lambda: not isolated.status().leader_id, 60, "the member kept its leader")
            syncing.put("a", "2")  # the isolated member refuses the write, so it is retried elsewhere
            assert syncing.endpoints[0] != first.url


def test_endpoint_sync_keeps_configured_endpoints_and_adds_only_usable_tls_urls() -> None:
    """`synchronized(current, configured, advertised)` returns the new endpoints, which share the TLS settings.

    Plain HTTP, wildcard, Unix socket, malformed and duplicate URLs are dropped, as are those no longer advertised.
    """
    configured = servers_of(("https://seed:1",), "", "", "", "", False)
    advertised = ["http://plain:1", "https://0.0.0.0:1", "unixs://socket", "nonsense", "https://a:1", "https://a:1"]
    found = synchronized(configured, configured, advertised)
    assert [(str(server.url), server.tls) for server in found] == [
        (f"https://{h}:1", found[0].tls) for h in ("seed", "a")
    ]
    assert [server.url.host for server in synchronized(found[::-1], configured, ["https://b:1"])] == ["seed", "b"]


def test_one_async_client_serves_several_event_loops_concurrently(etcd: Server) -> None:
    client = dualmode.AsyncClient(etcd.target, timeout=60)
    lock, barrier, inside = client.lock("loops"), threading.Barrier(4), []

    async def use_client() -> None:
        await client.put("loops", "x")
        await asyncio.to_thread(barrier.wait, 60)
        async with lock:
            inside.append(1)
            assert (await client.count("loops/"), len(inside)) == (1, 1)
            inside.pop()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: asyncio.run(use_client()), range(8)))


WITHOUT_POSIX = """
import asyncio, logging, os, random, select, socket, sys, threading, time

for module, names in {
    os: ("fork", "register_at_fork", "get_blocking", "pidfd_open", "fdatasync"),
    select: ("poll", "epoll"),
    socket: ("SO_RCVTIMEO",),
    time: ("clock_gettime", "CLOCK_MONOTONIC", "CLOCK_BOOTTIME"),
}.items():
    for name in names:
        if hasattr(module, name):
            delattr(module, name)
import selectors
selectors.DefaultSelector = selectors.SelectSelector
import dualmode

async def main():
    async with dualmode.AsyncClient(sys.argv[1]) as etcd, etcd.lock("portable"), etcd.watch("p") as events:
        await etcd.put("p", "asyncio")
        print((await events.next(60)).text)

with dualmode.Client(sys.argv[1]) as etcd, etcd.lock("portable"), etcd.watch("p") as events:
    etcd.put("p", "blocking")
    print(events.next(60).text)
asyncio.run(main())
del socket.AF_UNIX
try:
    dualmode.Client("unix://socket").get("a", timeout=0.2)
except dualmode.EtcdError as error:
    print("no Unix sockets" in error.message)
"""


@pytest.mark.slow
def test_the_clients_work_without_the_posix_functions_that_windows_lacks(etcd: Server) -> None:
    result = subprocess.run([sys.executable, "-c", WITHOUT_POSIX, etcd.target], capture_output=True, timeout=120)
    assert (result.stdout.split(), result.stderr) == ([b"blocking", b"asyncio", b"True"], b"")
