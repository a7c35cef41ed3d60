"""Watches: shared readers, cancellation, signals, forks, connection sharing and restored clusters."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import trio

import dualmode
from dualmode.client.core import watching
from tests.client.programs import Program, on_every_loop, run_in_fork
from tests.client.relay import Relay
from tests.harness.servers import DUALMODE, Server
from tests.harness.waiting import until

#: The latency that `distant_etcd` adds in each direction.
LATENCY_SECONDS = 0.02


@pytest.fixture
def distant_etcd(etcd: Server) -> Iterator[str]:
    """The address of the shared etcd behind a relay that adds latency."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as opened:

        def forward(source: socket.socket, target: socket.socket) -> None:
            with suppress(OSError):
                while data := source.recv(65536):
                    time.sleep(LATENCY_SECONDS)
                    target.sendall(data)
                target.shutdown(socket.SHUT_RDWR)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    near = opened.enter_context(listener.accept()[0])
                    host, _, port = etcd.target.rpartition("://")[2].partition(":")
                    far = opened.enter_context(socket.create_connection((host, int(port))))
                    for pair in ((near, far), (far, near)):
                        threading.Thread(target=forward, args=pair, daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)


def test_closing_a_client_stops_its_watches_and_observers(etcd: Server) -> None:
    client = dualmode.Client(etcd.target)
    readers = [client.watch("ending"), client.observe("ending")]
    finished: list[object] = []
    threads = [
        threading.Thread(target=lambda reader=reader: finished.append(list(reader)), daemon=True) for reader in readers
    ]
    for thread in threads:
        thread.start()
    client.put("ending", "x")
    client.close()
    for thread in threads:
        thread.join(30)
    assert len(finished) == 2
    with pytest.raises(dualmode.EtcdError, match="the client is closed"):
        client.watch("ending")


def test_closing_a_client_stops_its_watches_and_observers_on_asyncio(etcd: Server) -> None:
    async def program() -> None:
        client = dualmode.AsyncClient(etcd.target)
        readers = [client.watch("ending"), client.observe("ending")]
        for reader in readers:
            await reader.__aenter__()
        tasks = [asyncio.create_task(reader.next()) for reader in readers]
        await asyncio.sleep(0)
        await client.aclose()
        async with asyncio.timeout(30):
            assert await asyncio.gather(*tasks) == [None, None]

    asyncio.run(program())


def test_closing_a_client_stops_its_watches_and_observers_on_trio(etcd: Server) -> None:
    async def program() -> None:
        client = dualmode.AsyncClient(etcd.target)
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                for reader in (client.watch("ending"), client.observe("ending")):
                    await reader.__aenter__()
                    nursery.start_soon(reader.next)
                await trio.testing.wait_all_tasks_blocked()
                await client.aclose()

    trio.run(program)


def test_closing_a_watch_wakes_all_its_readers(etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, client.watch("job/", prefix=True) as jobs:
            workers = [asyncio.create_task(jobs.next()) for _ in range(3)]
            await asyncio.sleep(0)
            for number in range(2):
                await client.put(f"job/{number}", "x")
                await asyncio.wait(workers, return_when=asyncio.FIRST_COMPLETED)
                workers = [worker for worker in workers if not worker.done()]
            jobs.close()
            async with asyncio.timeout(30):
                assert await asyncio.gather(*workers) == [None] * len(workers)

    asyncio.run(program())


@pytest.mark.parametrize("message", [None, "timeout"])
def test_a_task_is_cancelled_even_if_its_timeout_expires_at_the_same_time(etcd: Server, message: str | None) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, client.watch("silent") as events:

            async def poll() -> None:
                while True:
                    try:
                        await events.next(timeout=0.05)
                    except TimeoutError:
                        asyncio.get_running_loop().call_later(0.05, task.cancel, message)
                        time.sleep(0.1)  # noqa: ASYNC251 - makes both timers due in one loop iteration

            task = asyncio.create_task(poll())
            await asyncio.wait({task}, timeout=30)
            assert task.cancelled()

    asyncio.run(program())


def test_tasks_that_begin_a_watch_together_share_its_events(etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client:
            start = (await client.put("together/0", "x")).revision
            await client.transact(then=[dualmode.Put(f"together/{number}", "x") for number in range(1, 4)])
            jobs = client.watch("together/", prefix=True, from_revision=start)
            received = await asyncio.gather(*[jobs.next(timeout=30) for _ in range(4)])
            assert sorted(event.name for event in received if event) == [f"together/{number}" for number in range(4)]
            await client.put("together/4", "x")
            assert (await jobs.next(timeout=30)).name == "together/4"

    asyncio.run(program())


def test_threads_share_the_events_of_a_watch(etcd: Server) -> None:
    received: list[str] = []
    with dualmode.Client(etcd.target) as client, client.watch("threads/", prefix=True) as jobs:
        threads = [threading.Thread(target=lambda: received.append(jobs.next(timeout=30).name)) for _ in range(20)]
        for thread in threads:
            thread.start()
        for start in range(0, 20, 4):
            client.transact(then=[dualmode.Put(f"threads/{number}", "x") for number in range(start, start + 4)])
        for thread in threads:
            thread.join()
    assert sorted(received) == sorted(f"threads/{number}" for number in range(20))


def test_an_exception_from_a_signal_handler_loses_no_events(etcd: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """The exception arrives while the second of three events in one response is being converted."""
    names = [f"signal/{number}" for number in range(3)]
    interruptions = [KeyboardInterrupt(), None]

    def read(message: Any) -> dualmode.Event:
        if message.kv.key == b"signal/1" and (interruption := interruptions.pop(0)):
            raise interruption
        return event_of(message)

    event_of = watching.event_of
    monkeypatch.setattr(watching, "event_of", read)
    with dualmode.Client(etcd.target) as client, client.watch("signal/", prefix=True) as events:
        client.transact(then=[dualmode.Put(name, "x") for name in names])
        with pytest.raises(KeyboardInterrupt):
            events.next(timeout=30)
        assert [events.next(timeout=30).name for _ in names] == names


def test_a_forked_child_takes_no_events_from_its_parent(etcd: Server) -> None:
    """One child reads and another closes the inherited watch. The parent's thread consumes `forked/1`."""
    with dualmode.Client(etcd.target) as client, client.watch("forked/", prefix=True) as events:
        reader = threading.Thread(target=events.next)  # the child has no such thread
        reader.start()

        def read() -> None:
            client.put("forked/1", "x")
            while (event := events.next(timeout=30)) is not None and event.name != "forked/1":
                pass

        run_in_fork(read)
        reader.join()
        run_in_fork(events.close)
        client.put("forked/2", "x")
        assert [events.next(timeout=30).name] == ["forked/2"]


@on_every_loop
@pytest.mark.parametrize("timeout", [0, LATENCY_SECONDS])
def test_polling_with_a_timeout_below_the_round_trip_time_still_receives_events(
    timeout: float, run: Callable[[Program], None], distant_etcd: str
) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(distant_etcd) as client:
            events = client.watch("far", from_revision=(await client.put("far", "x")).revision)
            deadline = time.monotonic() + 20
            event = None
            while event is None and time.monotonic() < deadline:
                with suppress(TimeoutError):
                    event = await events.next(timeout)
            assert event is not None

    run(program)


@on_every_loop
def test_reading_a_watch_on_a_silent_server_raises_timeout_error(run: Callable[[Program], None]) -> None:
    async def program() -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            async with dualmode.AsyncClient(f"127.0.0.1:{silent.getsockname()[1]}") as client:
                with pytest.raises(TimeoutError):
                    await client.watch("a", from_revision=1).next(timeout=0.1)

    run(program)


@on_every_loop
def test_a_forked_child_cannot_use_its_parents_async_client(run: Callable[[Program], None], etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, client.watch("foreign") as events:

            async def use() -> None:
                for call in (client.get("a"), events.next(timeout=30)):
                    with pytest.raises(dualmode.EtcdError, match="create a new one here"):
                        await call
                events.close()

            def run_in_child() -> None:
                warnings.simplefilter("ignore")  # trio warns that two loops handle signals
                run(use)

            await client.cluster.link.in_thread(lambda: run_in_fork(run_in_child))
            await client.put("foreign", "x")
            assert (await events.next(timeout=30)).text == "x"

    run(program)


@on_every_loop
def test_a_thread_may_close_a_watch_that_a_task_reads(run: Callable[[Program], None], etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, client.watch("closed") as events:
            threading.Timer(0.1, events.close).start()
            assert await events.next(timeout=30) is None

    run(program)


@pytest.mark.full
def test_5000_blocking_watches_use_at_most_10_descriptors(shared_member: dualmode.Member) -> None:
    before = len(os.listdir("/dev/fd"))
    with shared_member.client(timeout=60) as client:
        watches = [client.watch(f"many/{number}") for number in range(5000)]
        for number in (0, 4999):
            client.put(f"many/{number}", "x")
            assert watches[number].next(60).name == f"many/{number}"
        assert len(os.listdir("/dev/fd")) - before <= 10


@pytest.mark.full
async def test_after_a_snapshot_restore_a_watch_fails_and_a_mirror_reloads(tmp_path: Path) -> None:
    data, backup = tmp_path / "data", tmp_path / "backup.db"
    with dualmode.Member(data_dir=data, unsafe_no_fsync=True) as member, member.client(timeout=60) as client:
        peer = client.members()[0].peer_urls[0]
        client.put("restored/old", "x")
        client.snapshot(backup)
        for _ in range(10):
            client.put("restored/new", "x")
        watch, mirror = client.watch("restored/", prefix=True), client.mirror("restored/")
        member.stop()
        shutil.rmtree(data)
        cluster = f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"
        await trio.run_process([*DUALMODE, "ctl", "snapshot", "restore", str(backup), f"--data-dir={data}", *cluster])
        member.start()
        for _ in range(2):  # the error persists, even after the revision has caught up
            with pytest.raises(dualmode.CompactedError, match="restored or replaced"):
                watch.next(60)
            await until(lambda: list(mirror) == [b"restored/old"])
            for _ in range(15):
                client.put("restored/old", "y")


def test_a_lagging_member_is_not_mistaken_for_a_restored_cluster(etcd: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a reconnect, the watch's header reports an older revision, as it also would after a restore."""
    on_created = watching.Responses._on_created

    def lag(responses: watching.Responses, header: Any) -> None:
        header.revision = 1
        on_created(responses, header)

    with Relay(etcd.url) as relay, dualmode.Client(relay.url) as client, dualmode.Client(etcd.url) as direct:
        direct.put("lagging", "0")
        with client.watch("lagging") as events:
            monkeypatch.setattr(watching.Responses, "_on_created", lag)
            relay.inject("reset", "idle")
            direct.put("lagging", "1")
            assert events.next(60).text == "1"


@on_every_loop
@pytest.mark.parametrize("method", ["watch", "watch_revisions"])
def test_an_asynchronous_watch_that_was_not_started_raises_instead_of_missing_a_write(
    run: Callable[[Program], None], method: str, shared_member: dualmode.Member
) -> None:
    async def program() -> None:
        async with shared_member.async_client() as client:
            events = getattr(client, method)("unstarted")
            missed = (await client.put("unstarted", "1")).revision
            for read in (lambda: events.next(60), lambda: anext(events)):
                with pytest.raises(RuntimeError, match="has not been started"):
                    await read()
            assert await events.start() is events
            revision = (await client.put("unstarted", "2")).revision
            assert (await events.next(60)).revision == revision
            assert (await getattr(client, method)("unstarted", from_revision=missed).next(60)).revision == missed

    run(program)


def test_a_watch_does_not_resume_on_another_cluster(etcd: Server, shared_member: dualmode.Member) -> None:
    """The TCP relay is repointed from etcd to an unrelated member, and then resets the watch's connection."""
    with Relay(etcd.url) as relay, dualmode.Client(relay.url) as client:
        events = client.watch("elsewhere")
        relay.redirect(shared_member.url)
        relay.inject("reset", "idle")
        with pytest.raises(dualmode.CompactedError, match="restored or replaced"):
            events.next(60)


@pytest.mark.slow
def test_a_watch_and_a_renewal_wait_for_a_restarting_member(etcd: Server) -> None:
    """The relay imitates a restart: it resets its connections and refuses new ones for 0.8 s."""
    with Relay(etcd.url) as relay, dualmode.Client(relay.url, timeout=60) as client:
        lease = client.lease(600, keep_alive=False).grant()
        relay.inject("refuse", "idle")
        client.watch("restarting").close()
        relay.inject("refuse", "idle")
        assert client.refresh_lease(lease) == 600
