"""Basic use of the blocking, asyncio and trio clients against a real etcd and a restarting member."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable

import pytest

import dualmode
from dualmode import Delete, Get, Key, Put
from tests.client.programs import Program, on_every_loop
from tests.harness.servers import Certificates, Server


def test_basic_operations_of_the_blocking_client(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        first = client.put("sync/a", "1")
        client.put("sync/b", b"\xff")
        assert client.get("sync/none") is None
        found = client.get("sync/a", revision=first.revision)
        assert found is not None
        assert (found.name, found.text, found.create_revision) == ("sync/a", "1", first.revision)
        assert [kv.value for kv in client.get_prefix("sync/")] == [b"1", b"\xff"]
        assert client.get_prefix("sync/", limit=1).total == 2

        result = client.transact(
            [Key("sync/a").value == "1", Key("sync/c").is_missing],
            then=[Put("sync/a", "2", previous=True), Get("sync/", prefix=True), Delete("sync/b")],
        )
        assert result.succeeded
        put, listed, deleted = result.responses
        assert isinstance(put, dualmode.client.values.PutResult)
        assert put.previous == found
        assert len(listed) == 2
        assert deleted[1] == 1
        assert not client.transact(Key("sync/a").value == "1", then=[Put("sync/a", "3")])

        with client.watch("sync/a", from_revision=first.revision) as events:
            assert [next(events).text, next(events).text] == ["1", "2"]
            with pytest.raises(TimeoutError):
                events.next(timeout=0.05)
        with pytest.raises(dualmode.EtcdError) as raised:
            client.get("sync/a", revision=10**9)
        assert raised.value.code is dualmode.Code.OUT_OF_RANGE


def test_threads_share_a_client(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:

        def work(name: str) -> None:
            for number in range(20):
                client.put(f"shared-client/{name}/{number}", name)

        threads = [threading.Thread(target=work, args=(str(name),)) for name in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert client.count("shared-client/") == 160


def test_a_lock_has_one_holder(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        with client.lock("lock", ttl=5) as lock:
            assert lock.is_held
            with pytest.raises(TimeoutError), client.lock("lock", timeout=0.1):
                pass
            assert client.count("lock/") == 1  # the contender that timed out has left the queue
        assert not lock.is_held
        with client.campaign("election", "me"):
            leader = client.leader("election")
            assert leader is not None
            assert leader.text == "me"


@on_every_loop
def test_basic_operations_of_the_asynchronous_client(run: Callable[[Program], None], etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client:
            start = (await client.put("async", "1")).revision
            async with client.lease(ttl=5) as lease:
                await client.put("async", "2", lease=lease)
            async with client.watch("async", from_revision=start) as events:
                seen = [await events.next(5) for _ in range(3)]
            assert [(event.text, event.is_delete) for event in seen if event] == [
                ("1", False),
                ("2", False),
                ("", True),
            ]
            async with client.lock("async-lock") as lock:
                assert await client.transact(lock.condition, then=[Put("async", "3")])

    run(program)


@on_every_loop
def test_a_server_error_propagates_unwrapped_from_an_async_with_block(
    run: Callable[[Program], None], etcd: Server
) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client:
            await client.compact(10**9)

    with pytest.raises(dualmode.EtcdError, match="future revision"):
        run(program)


def test_the_client_connects_with_mutual_tls(tls_etcd: Server, certificates: Certificates) -> None:
    files = {"cert_file": certificates.client_certificate, "key_file": certificates.client_key}
    with dualmode.Client(tls_etcd.target, ca_file=certificates.authority, **files) as client:
        client.put("tls", "1")
        assert client.count("tls") == 1


@pytest.mark.slow
def test_a_watch_resumes_after_its_member_restarts() -> None:
    with dualmode.Member() as member, member.client() as client:
        events = client.watch("a")
        for number in range(3):
            client.put("a", str(number))
            member.kill()
            member.start()
            event = events.next(timeout=30)
            assert event is not None
            assert event.text == str(number)


def test_an_unreachable_server_is_unavailable() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        closed_address = f"127.0.0.1:{bound.getsockname()[1]}"
        with dualmode.Client(closed_address, timeout=0.2) as client, pytest.raises(dualmode.EtcdError) as raised:
            client.get("a")
    assert raised.value.code is dualmode.Code.UNAVAILABLE
