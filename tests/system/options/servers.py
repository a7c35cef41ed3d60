"""Members, proxies and stub servers that run as tasks of the test, so that a mock clock controls their timers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio

from dualmode.client.etcd import EtcdClient
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.edge.flusher import Flusher
from dualmode.edge.mux import MuxBuilder
from dualmode.http.routing import Mux
from dualmode.member import start as member_start
from dualmode.proxy import start as proxy_start
from dualmode.serving import Serving
from tests.client.channel import open_channel
from tests.edge.fakes import OK, BufferedRoute
from tests.harness.processes import free_port


def free_url(scheme: str = "http") -> str:
    """Return a loopback URL with an unused port."""
    return f"{scheme}://127.0.0.1:{free_port()}"


def address_of(url: str) -> str:
    """Return the host:port of `url`."""
    return url.partition("//")[2]


def member_settings(directory: Path, url: str, *flags: str, peer_url: str = "") -> Any:
    """Return the settings of a member named `m` that serves clients at `url`. `flags` override the defaults."""
    peer_url = peer_url or free_url()
    defaults = (
        "--name=m",
        f"--data-dir={directory / 'member.etcd'}",
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        "--wal-segment-bytes=4000000",
        "--unsafe-no-fsync",
        "--bcrypt-cost=4",
    )
    given = {flag.partition("=")[0] for flag in flags}
    line = [flag for flag in defaults if flag.partition("=")[0] not in given]
    return load(Mode.MEMBER, [*line, *flags], {}).settings(Mode.MEMBER)


def proxy_settings(directory: Path, url: str, *flags: str) -> Any:
    """Return the settings of a proxy that serves clients at `url`."""
    line = [f"--data-dir={directory / 'proxy'}", f"--listen-client-urls={url}", *flags]
    return load(Mode.PROXY, line, {}).settings(Mode.PROXY)


@asynccontextmanager
async def in_background(function: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run `function` as a task for the duration of the block."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(function)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def running_member(settings: Any, *, wait: bool = True) -> AsyncIterator[trio.Event]:
    """Run a member, and yield the event that is set once it serves clients."""
    ready = trio.Event()
    async with in_background(partial(member_start.run, settings, ready=ready.set)):
        if wait:
            with trio.fail_after(60):
                await ready.wait()
        yield ready


@asynccontextmanager
async def member_client(directory: Path, *flags: str, url: str = "") -> AsyncIterator[EtcdClient]:
    """Run a single-member cluster and yield a client of it."""
    url = url or free_url()
    async with running_member(member_settings(directory, url, *flags)), open_channel(url) as channel:
        yield EtcdClient(channel)


@asynccontextmanager
async def proxy_client(directory: Path, *flags: str) -> AsyncIterator[EtcdClient]:
    """Run a proxy and yield a client of it."""
    url, ready = free_url(), trio.Event()
    settings = proxy_settings(directory, url, "--endpoints-auto-sync-interval=0", *flags)
    async with in_background(partial(proxy_start.run, settings, ready=ready.set)):
        await ready.wait()
        async with open_channel(url) as channel:
            yield EtcdClient(channel)


def stub_mux() -> Mux:
    """Return a mux that never responds to /hang and responds to everything else with status 200."""
    responds = BufferedRoute(lambda link, stream_id, head, body: link.respond(stream_id, OK, b""))
    return MuxBuilder().path(b"/hang", BufferedRoute(lambda *request: None)).fallback(responds).build()


@asynccontextmanager
async def listening(settings: Any, mux: Mux | None = None) -> AsyncIterator[Serving]:
    """Serve `mux` on the client listeners of `settings`, and on its peer listeners if it is a member's."""
    mux, cluster = mux or stub_mux(), getattr(settings, "cluster", None)
    peers = (cluster.peer_urls, cluster.peer_tls) if cluster else ()
    serving = Serving(settings.serving, settings.data_dir, Flusher(), *peers)
    async with trio.open_nursery() as nursery:
        await nursery.start(serving.run, mux, mux, ())
        if cluster:
            await nursery.start(serving.run_peers, mux, lambda head: False)
        yield serving
        nursery.cancel_scope.cancel()


async def seconds_until(condition: Callable[[], object], limit_seconds: float = 300) -> float:
    """Return how long it takes on trio's clock, to a tenth of a second, until `condition` holds."""
    started_at = trio.current_time()
    with trio.fail_after(limit_seconds):
        while not condition():  # noqa: ASYNC110 - the code under test sets no event
            await trio.sleep(0.1)
    return trio.current_time() - started_at


@dataclass
class ConnectionRecord:
    """One connection to a silent server."""

    received: bytes = b""
    is_closed: bool = False


@dataclass
class SilentServer:
    """A server that reads everything but sends only `greeting`."""

    greeting: bytes = b""
    url: str = ""
    connections: list[ConnectionRecord] = field(default_factory=list)

    async def handle(self, stream: trio.SocketStream) -> None:
        """Record one connection until the client closes it."""
        self.connections.append(connection := ConnectionRecord())
        with suppress(trio.BrokenResourceError):
            await stream.send_all(self.greeting)
            async for data in stream:
                connection.received += data
        connection.is_closed = True

    async def wait_for_connection(self, containing: bytes = b"") -> ConnectionRecord:
        """Wait for the first connection that has sent `containing`, and return it."""
        await seconds_until(lambda: any(containing in connection.received for connection in self.connections))
        return next(connection for connection in self.connections if containing in connection.received)


#: An empty SETTINGS frame and a SETTINGS acknowledgement, with which an HTTP/2 server accepts a connection.
HTTP2_GREETING = bytes.fromhex("000000040000000000 000000040100000000")
#: The header of a PING frame.
HTTP2_PING = bytes.fromhex("000008060000000000")


@asynccontextmanager
async def silent_server(greeting: bytes = b"") -> AsyncIterator[SilentServer]:
    """Run a `SilentServer` on loopback."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    server = SilentServer(greeting, f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}")
    async with in_background(partial(trio.serve_listeners, server.handle, listeners)):
        yield server
