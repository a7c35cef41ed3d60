"""The relays between members of a cluster."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import os
import socket
import threading
from contextlib import ExitStack, closing, suppress

import pytest

from dualmode.embed import relays as relays_module
from dualmode.embed.relays import Relays


def open_relay(relays: Relays, member: socket.socket) -> int:
    """Add a relay named m1 in front of the bound socket `member`, and return its port."""
    return int(relays.open("m1", member.getsockname()[1]).rpartition(":")[2])


def test_active_relays_close_without_logging(caplog: pytest.LogCaptureFixture) -> None:
    """A relay forwards TCP connections to a member, so that a test cluster can be partitioned."""
    relays = Relays(dict)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = open_relay(relays, server)
        with socket.create_connection(("127.0.0.1", port), timeout=30) as client:
            accepted, _ = server.accept()
            with accepted:
                accepted.settimeout(30)
                client.sendall(b"a")
                assert accepted.recv(1) == b"a"
                relays.close()
                assert client.recv(1) == b""
                assert accepted.recv(1) == b""
    assert [record.message for record in caplog.records] == []


@pytest.mark.parametrize("stops_listening_first", [False, True])
@pytest.mark.parametrize("count", [1, 2, 3, 5, 8, 13, 21, 34])
def test_closing_ends_the_connections_that_are_just_being_accepted(
    caplog: pytest.LogCaptureFixture, count: int, stops_listening_first: bool
) -> None:
    """Peers dial a member again as soon as it is killed, which is when its relay stops listening."""
    with ExitStack() as stack:
        gc.disable()  # The collector would close a forgotten socket.
        stack.callback(gc.enable)
        stack.callback((relays := Relays(dict)).close)
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = open_relay(relays, server)
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 30)) for _ in range(count)]
        relays.set_listening("m1", not stops_listening_first)
        relays.close()
        for client in clients:
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""
    assert [record.message for record in caplog.records] == []


def test_a_relay_refuses_connections_until_it_listens_again() -> None:
    with closing(Relays(dict)) as relays, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        port = open_relay(relays, server)
        for _ in range(2):
            relays.set_listening("m1", False)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port), 30).close()
        for _ in range(2):
            relays.set_listening("m1", True)
        with socket.create_connection(("127.0.0.1", port), 30) as client, server.accept()[0] as accepted:
            accepted.sendall(b"a")
            assert client.recv(1) == b"a"


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_child_keeps_neither_a_listener_nor_a_connection_open() -> None:
    with closing(Relays(dict)) as relays, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        port = open_relay(relays, server)
        with (
            socket.create_connection(("127.0.0.1", port), 30) as client,
            server.accept()[0] as accepted,
            multiprocessing.get_context("fork").Pool(1),
        ):
            accepted.settimeout(30)
            relays.isolate("m1")
            assert (client.recv(1), accepted.recv(1)) == (b"", b"")
            relays.set_listening("m1", False)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port), 30).close()
            relays.set_listening("m1", True)


def test_a_connection_to_a_member_that_is_down_is_closed(caplog: pytest.LogCaptureFixture) -> None:
    with closing(Relays(dict)) as relays, socket.socket() as member:
        member.bind(("127.0.0.1", 0))
        port = open_relay(relays, member)
        with socket.create_connection(("127.0.0.1", port), 30) as client, suppress(ConnectionResetError):
            assert client.recv(1) == b""
    assert [record.message for record in caplog.records] == []


def test_a_relay_sends_small_messages_without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nagle's algorithm would delay Raft messages, and asyncio does not disable it on every socket."""
    no_delay: list[bool] = []
    real = asyncio.StreamWriter.write

    def write(writer: asyncio.StreamWriter, data: bytes) -> None:
        if data == b"small message":
            no_delay.append(bool(writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)))
        real(writer, data)

    monkeypatch.setattr(asyncio.StreamWriter, "write", write)
    with closing(Relays(dict)) as relays, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        port = open_relay(relays, server)
        with socket.create_connection(("127.0.0.1", port), 30) as client, server.accept()[0] as accepted:
            for sender, receiver in ((client, accepted), (accepted, client)):
                sender.sendall(b"small message")
                assert receiver.recv(100) == b"small message"
    assert no_delay == [True, True]


def test_a_connections_origin_is_looked_up_only_during_a_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    """To isolate a member, the TCP relays must find out which process opened each connection.

    The lookup happens only once a member is isolated, and never on the thread that relays the traffic.
    """
    lookup_threads: list[str] = []
    real = relays_module.connection_owners

    def connection_owners(pids: dict[str, int]) -> dict[tuple[int, int], str]:
        lookup_threads.append(threading.current_thread().name)
        return real(pids)

    monkeypatch.setattr(relays_module, "connection_owners", connection_owners)
    relays = Relays(lambda: {"m2": os.getpid()})
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = open_relay(relays, server)

        def dial() -> socket.socket:
            return socket.create_connection(("127.0.0.1", port), timeout=30)

        def passes(client: socket.socket) -> bool:
            try:
                client.sendall(b"a")
                return client.recv(1) == b"b"
            except ConnectionError:
                return False

        def serve(accepted: socket.socket) -> None:
            with accepted:
                if accepted.recv(1):
                    accepted.sendall(b"b")

        def accept_forever() -> None:
            with suppress(OSError):
                while True:
                    threading.Thread(target=serve, args=server.accept()[:1], daemon=True).start()

        threading.Thread(target=accept_forever, daemon=True).start()
        with dial() as early, dial() as other:
            assert passes(other)
            assert lookup_threads == []
            relays.isolate("m2")  # this process
            assert not passes(early)
            with dial() as late:
                assert not passes(late)
            assert "dualmode relays" not in lookup_threads
            relays.heal()
            with dial() as healed:
                assert passes(healed)
        relays.close()


def test_connections_that_arrive_during_a_lookup_share_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """With one each, the retries of isolated members would queue up ahead of the majority's connections."""
    lookups: list[set[str]] = []
    may_finish = threading.Event()

    def connection_owners(pids: dict[str, int]) -> dict[tuple[int, int], str]:
        lookups.append(set(pids))
        assert may_finish.wait(60)
        return {}

    with ExitStack() as stack:
        stack.callback((relays := Relays(lambda: {"m1": 0, "m2": 0, "m3": 0})).close)
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(60)
        port = open_relay(relays, server)
        relays.isolate("m2")
        monkeypatch.setattr(relays_module, "connection_owners", connection_owners)
        clients = []
        for _ in range(20):
            clients.append(stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60)))
            stack.enter_context(server.accept()[0]).sendall(b"a")
        may_finish.set()
        assert [client.recv(1) for client in clients] == [b"a"] * 20
    assert 1 <= len(lookups) <= 3
    assert all(names == {"m2"} for names in lookups)
