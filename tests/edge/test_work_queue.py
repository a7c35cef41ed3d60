"""TLS handshakes are spread over event-loop iterations."""

from __future__ import annotations

import itertools
import socket
import ssl
from functools import partial

import pytest
import trio
import trio.testing

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.edge.tls import ServerTls, TlsOptions
from dualmode.edge.tls.session import TlsSession
from dualmode.edge.work_queue import WorkQueue
from tests.edge.certificates import Certificates
from tests.edge.peers import dial_tls, get, serving
from tests.harness.waiting import until


def two_steps_per_slice() -> WorkQueue:
    """Return a queue whose clock makes every step take one second."""
    return WorkQueue(slice_seconds=2, clock=partial(next, itertools.count()))


class CountingTls(ServerTls):
    """A `ServerTls` that counts the handshakes that it begins."""

    started = 0

    def session(self, now: float) -> TlsSession:
        self.started += 1
        return super().session(now)


def send_client_hello(address: str, certs: Certificates) -> socket.socket:
    """Connect and send a ClientHello without yielding to the event loop."""
    session = TlsSession(ssl.create_default_context(cafile=certs.ca), server_side=False, server_hostname="localhost")
    session.start()
    sock = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])))
    sock.sendall(session.take_output())
    return sock


async def test_handshakes_in_progress_run_before_new_ones(nursery: trio.Nursery) -> None:
    """TLS handshake steps are queued. `has_time` is whether a new step may run at once instead of queuing."""
    queue, order = two_steps_per_slice(), []
    for name, is_started in (("a", False), ("b", True), ("c", False), ("d", True)):
        queue.defer(partial(order.append, name), is_started)
    assert not queue.has_time
    nursery.start_soon(queue.run)
    await trio.testing.wait_all_tasks_blocked()
    assert order == ["b", "d", "a", "c"]
    assert queue.has_time


@pytest.mark.slow
async def test_other_tasks_run_during_a_burst_of_handshakes(certs: Certificates, nursery: trio.Nursery) -> None:
    """The queue allows 2 handshake steps per event-loop iteration (a slice), so 60 clients cannot block the loop."""
    tls = CountingTls(TlsOptions(certs.cert, certs.key), print)
    async with serving(MuxBuilder().build(), "https://127.0.0.1:0", options=ServerOptions(tls=tls)) as (
        server,
        address,
    ):
        server.handshakes = two_steps_per_slice()
        nursery.start_soon(server.handshakes.run)
        clients = [send_client_hello(address, certs) for _ in range(60)]
        seen = [0]
        while tls.started < len(clients):
            await trio.lowlevel.checkpoint()
            seen.append(tls.started)
        # Tasks run in random order within an iteration, so this one can see two slices at once.
        assert max(after - before for before, after in itertools.pairwise(seen)) <= 4
        stream = await dial_tls(address, ssl.create_default_context(cafile=certs.ca))
        assert (await get(stream, "/")).startswith(b"HTTP/1.1 404")
        for client in clients:
            client.close()


def queued(server: Server) -> int:
    """Return the number of connections whose handshake waits in the queue."""
    return sum(not connection.is_urgent for connection in server.connections)


async def test_time_in_the_queue_does_not_count_toward_the_handshake_timeout(
    certs: Certificates, nursery: trio.Nursery
) -> None:
    """A handshake that waits in the server's work queue survives the timeout. One that waits for the client fails."""
    tls = CountingTls(TlsOptions(certs.cert, certs.key), print)
    async with serving(MuxBuilder().build(), "https://127.0.0.1:0", options=ServerOptions(tls=tls)) as (
        server,
        address,
    ):
        server.handshakes = two_steps_per_slice()
        server.handshakes.defer(lambda: None, is_started=False)  # a backlog, so the next handshake queues
        with send_client_hello(address, certs):
            await until(lambda: queued(server) == 1)
            (connection,) = server.connections
            late = server.now() + 2 * server.options.handshake_timeout_seconds
            connection.tick(late)
            nursery.start_soon(server.handshakes.run)
            await until(lambda: tls.started == 1)
            connection.tick(late)  # now the server is waiting for the client
            assert not server.connections
