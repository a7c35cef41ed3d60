"""The gateway on loopback, in front of echo servers that stop and restart."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio

from dualmode.edge.address import listen_sockets
from dualmode.edge.listener import bind_all
from dualmode.errors import PeerError, StartError
from dualmode.proxy.endpoints.srv import Remote
from dualmode.proxy.tcp.gateway import GATEWAY_DESCRIPTORS_PER_RELAY, Gateway, Rediscover, dial
from dualmode.proxy.tcp.remotes import Remotes
from dualmode.urls import Url, parse_url
from tests.harness.waiting import until

TIMEOUT_SECONDS = 10.0
RETRY_DELAY_SECONDS = 0.2
DESCRIPTORS = 200


class Echo:
    """A server that sends its name and then echoes what it receives."""

    def __init__(self, name: str, nursery: trio.Nursery) -> None:
        self.name = name
        self._nursery = nursery
        self._scope = trio.CancelScope()
        self.port = 0

    async def start(self) -> Echo:
        """Start listening, on the same port as before if restarted."""
        listeners = await trio.open_tcp_listeners(self.port, host="127.0.0.1")
        self.port = listeners[0].socket.getsockname()[1]
        self._scope = trio.CancelScope()
        self._nursery.start_soon(self._serve, listeners, self._scope)
        return self

    def stop(self) -> None:
        """Close the connections and release the port."""
        self._scope.cancel()

    @property
    def remote(self) -> Remote:
        return Remote(Url("http", "127.0.0.1", self.port))

    async def _serve(self, listeners: list[trio.SocketListener], scope: trio.CancelScope) -> None:
        with scope:
            await trio.serve_listeners(self._echo, listeners)

    async def _echo(self, stream: trio.SocketStream) -> None:
        try:
            async with stream:
                await stream.send_all(self.name.encode())
                async for data in stream:
                    await stream.send_all(data)
        except trio.BrokenResourceError:
            pass


@dataclass
class RunningGateway:
    """A running gateway."""

    gateway: Gateway
    port: int
    nursery: trio.Nursery
    stopped: trio.Event = field(default_factory=trio.Event)

    async def connect(self) -> trio.SocketStream:
        sock = trio.socket.socket()
        await sock.connect(("127.0.0.1", self.port))
        return trio.SocketStream(sock)

    async def server_name(self) -> str:
        """Return the name of the server that a new connection reaches, or "" if it is closed immediately."""
        async with await self.connect() as stream:
            try:
                return (await stream.receive_some()).decode()
            except trio.BrokenResourceError:
                return ""


@asynccontextmanager
async def serving(
    *remotes: Remote,
    descriptors: int = DESCRIPTORS,
    dial: Callable[..., Awaitable[trio.SocketStream]] = dial,
    rediscover: Rediscover | None = None,
    write_timeout_seconds: float = 0.0,
) -> AsyncIterator[RunningGateway]:
    with trio.fail_after(TIMEOUT_SECONDS):
        async with trio.open_nursery() as nursery:
            listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
            gateway = Gateway(
                listeners,
                Remotes(remotes, RETRY_DELAY_SECONDS),
                1.0,
                descriptors,
                dial=dial,
                rediscover=rediscover,
                write_timeout_seconds=write_timeout_seconds,
            )
            running = RunningGateway(gateway, listeners[0].listen_socket.target.port, nursery)

            async def run(*, task_status: trio.TaskStatus[None]) -> None:
                await gateway.run(task_status=task_status)
                running.stopped.set()

            await nursery.start(run)
            yield running
            nursery.cancel_scope.cancel()


async def test_a_remote_that_does_not_read_hits_the_write_timeout() -> None:
    with socket.create_server(("127.0.0.1", 0)) as stalled:
        remote = Remote(Url("http", "127.0.0.1", stalled.getsockname()[1]))
        async with serving(remote, write_timeout_seconds=0.2) as running, await running.connect() as stream:
            with pytest.raises(trio.BrokenResourceError):
                await stream.send_all(bytes(100_000_000))


@pytest.fixture
async def echoes(nursery: trio.Nursery) -> list[Echo]:
    return [await Echo(name, nursery).start() for name in "ab"]


async def test_remotes_are_rediscovered_when_none_is_reachable(echoes: list[Echo]) -> None:
    """Discovery repeats until it finds a live server. `server_name` is "" if the gateway closes the new connection."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        unreachable = Remote(Url("http", "127.0.0.1", closed.getsockname()[1]))
        results = [StartError("no records"), [unreachable], [echoes[0].remote]]

        async def rediscover() -> list[Remote]:
            result = results.pop(0)
            if isinstance(result, StartError):
                raise result
            return result

        async with serving(unreachable, rediscover=rediscover) as running:
            assert await running.server_name() == ""
            await until(lambda: not results)
            await until(lambda: running.gateway.remotes.active == [echoes[0].remote])
            assert await running.server_name() == "a"


async def test_connections_are_distributed_round_robin(echoes: list[Echo]) -> None:
    async with serving(*(echo.remote for echo in echoes)) as running:
        assert [await running.server_name() for _ in range(4)] == ["a", "b", "a", "b"]
        await until(lambda: running.gateway.open == 0)
        assert running.gateway.accepted.value == 4


async def test_a_failed_remote_is_skipped_until_it_recovers(echoes: list[Echo]) -> None:
    first, second = echoes
    async with serving(first.remote, second.remote) as running:
        first.stop()
        assert [await running.server_name() for _ in range(3)] == ["b", "b", "b"]
        assert running.gateway.remotes.active == [second.remote]
        await first.start()
        await until(lambda: first.remote in running.gateway.remotes.active)
        assert {await running.server_name() for _ in range(2)} == {"a", "b"}


async def test_clients_are_disconnected_until_a_remote_recovers(echoes: list[Echo]) -> None:
    """`server_name` connects and returns the name of the echo server reached, or "" if the connection is closed."""
    first, second = echoes
    async with serving(first.remote, second.remote) as running:
        first.stop()
        second.stop()
        assert [await running.server_name() for _ in range(3)] == ["", "", ""]
        assert running.gateway.refused.value == 3
        await second.start()
        await until(lambda: bool(running.gateway.remotes.active))
        assert await running.server_name() == "b"


async def test_a_rolling_restart_drops_no_client(echoes: list[Echo]) -> None:
    async with serving(*(echo.remote for echo in echoes)) as running:
        running.gateway.remotes.retry_delay_seconds = 3600
        for stopped, other in (echoes, echoes[::-1], echoes):
            stopped.stop()
            await until_closed(stopped.remote)
            assert [await running.server_name() for _ in range(3)] == [other.name] * 3
            await stopped.start()


@pytest.mark.parametrize(
    ("numbers", "stays_active"),
    [((errno.EADDRNOTAVAIL, errno.ECONNREFUSED), False), ((errno.EADDRNOTAVAIL,), False), ((errno.EAGAIN,), True)],
)
async def test_the_next_remote_is_tried_after_any_dial_error(
    echoes: list[Echo], numbers: tuple[int, ...], stays_active: bool
) -> None:
    """A host without IPv6 reports EADDRNOTAVAIL for each IPv6 address of a name."""
    first, second = echoes

    async def open_tcp(host: str, port: int) -> trio.SocketStream:
        if port == first.port:
            raise OSError from ExceptionGroup("failed", [OSError(number, os.strerror(number)) for number in numbers])
        return await trio.open_tcp_stream(host, port)

    async with serving(first.remote, second.remote, dial=lambda *args: dial(*args, open_tcp)) as running:
        assert [await running.server_name() for _ in range(3)] == ["b"] * 3
        assert (first.remote in running.gateway.remotes.active) == stays_active


async def test_clients_do_not_postpone_the_probe_of_an_inactive_remote(echoes: list[Echo]) -> None:
    echoes[0].stop()
    await until_closed(echoes[0].remote)
    async with serving(echoes[0].remote) as running:
        running.gateway.remotes.retry_delay_seconds = 3600
        assert await running.server_name() == ""
        probe_at = running.gateway.remotes.next_probe_at
        assert await running.server_name() == ""
        assert running.gateway.remotes.next_probe_at == probe_at


async def test_closing_the_gateway_lets_open_connections_finish(echoes: list[Echo]) -> None:
    async with serving(echoes[0].remote) as running:
        stream = await running.connect()
        assert await stream.receive_some() == b"a"
        running.nursery.start_soon(running.gateway.close, TIMEOUT_SECONDS)
        await until_closed(Remote(Url("http", "127.0.0.1", running.port)))
        await stream.send_all(b"still here")
        assert await stream.receive_some() == b"still here"
        assert not running.stopped.is_set()
        await stream.aclose()
        await running.stopped.wait()


async def test_closing_the_gateway_aborts_connections_that_outlast_the_timeout(echoes: list[Echo]) -> None:
    async with serving(echoes[0].remote) as running:
        stream = await running.connect()
        assert await stream.receive_some() == b"a"
        await running.gateway.close(0.05)
        await running.stopped.wait()
        with pytest.raises(trio.BrokenResourceError):
            await stream.receive_some()


async def test_clients_above_the_file_descriptor_limit_wait_to_be_accepted(echoes: list[Echo]) -> None:
    async with serving(echoes[0].remote, descriptors=2 * GATEWAY_DESCRIPTORS_PER_RELAY) as running:
        streams = [await running.connect() for _ in range(3)]  # the third one is in the kernel's queue
        for stream in streams[:2]:
            assert await stream.receive_some() == b"a"
        is_served = False
        with trio.move_on_after(0.1):
            await streams[2].receive_some()
            is_served = True
        assert not is_served
        assert running.gateway.open == 2
        await streams[0].aclose()
        assert await streams[2].receive_some() == b"a"
        for stream in streams[1:]:
            await stream.aclose()


async def test_a_local_resource_shortage_does_not_deactivate_a_remote(echoes: list[Echo]) -> None:
    """The first dial fails with EMFILE, which closes that client (name ""). The next one reaches echo server "a"."""

    async def exhausted(host: str, port: int) -> trio.SocketStream:
        problem = OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        raise OSError("all attempts failed") from ExceptionGroup("all attempts failed", [problem])

    remote = echoes[0].remote
    dialers = [exhausted, trio.open_tcp_stream]
    async with serving(remote, dial=lambda remote, seconds: dial(remote, seconds, dialers.pop(0))) as running:
        assert await running.server_name() == ""
        assert running.gateway.remotes.active == [remote]
        assert await running.server_name() == "a"


@pytest.mark.slow
async def test_an_internal_error_closes_only_one_connection(echoes: list[Echo]) -> None:
    """The first dial raises, which closes that client (name ""). The next one reaches echo server "a"."""

    async def broken(remote: Remote, timeout_seconds: float) -> trio.SocketStream:
        raise ZeroDivisionError

    dialers = [broken, dial]
    async with serving(echoes[0].remote, dial=lambda *args: dialers.pop(0)(*args)) as running:
        assert await running.server_name() == ""
        assert await running.server_name() == "a"
        await until(lambda: running.gateway.open == 0)


async def test_a_dial_error_states_its_cause(echoes: list[Echo], tmp_path: Path) -> None:
    unreachable = echoes[0].remote
    echoes[0].stop()
    await until_closed(unreachable)
    with pytest.raises(PeerError, match=r"^Connection refused$"):
        await dial(unreachable, 1.0)
    with pytest.raises(PeerError, match="No such file"):
        await dial(Remote(parse_url(f"unix://{tmp_path}/none")), 1.0)


async def until_closed(remote: Remote) -> None:
    with trio.fail_after(TIMEOUT_SECONDS):
        while True:
            try:
                stream = await dial(remote, 1.0)
            except PeerError:
                return
            await stream.aclose()


async def test_dialling_an_unresponsive_remote_times_out() -> None:
    async def silent(host: str, port: int) -> trio.SocketStream:
        await trio.sleep_forever()
        raise AssertionError

    with pytest.raises(PeerError, match=r"no response within 0\.05 s"):
        await dial(Remote(Url("http", "192.0.2.1", 1)), 0.05, silent)
