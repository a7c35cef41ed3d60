"""One connection's failures and backlog do not affect the others."""

from __future__ import annotations

import ssl
import time
from collections import Counter
from typing import Any

import pytest
import trio

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import INPUT_CHUNK_BYTES, ServerOptions
from dualmode.edge.tls import ServerTls, TlsOptions
from dualmode.http.interface import Classifier, RequestHead
from dualmode.http.native import ServerConnection
from dualmode.http.routing import Link
from tests.edge.certificates import Certificates
from tests.edge.fakes import OK, BufferedRoute
from tests.edge.peers import H2Peer, dial, dial_tls, read_all, serving
from tests.harness.waiting import until
from tests.http import wire

REQUESTS = 1000


class SlowRoute(BufferedRoute):
    """A route that takes 50 µs per request, and records the bodies and the requests per event-loop iteration."""

    def __init__(self) -> None:
        super().__init__(self._respond)
        self.bodies: list[bytes] = []
        self.per_iteration = Counter[int]()
        self._iteration = 0

    async def count_iterations(self) -> None:
        while True:
            self._iteration += 1
            await trio.lowlevel.checkpoint()

    def _respond(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        until = time.perf_counter() + 50e-6
        while time.perf_counter() < until:
            pass
        self.bodies.append(body)
        self.per_iteration[self._iteration] += 1
        link.respond(stream_id, OK, b"")


def http2_requests(bodies: list[bytes]) -> bytes:
    pseudo = ((b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"))
    calls = [
        wire.headers(1 + 2 * number, end=False, pseudo=pseudo) + wire.data(1 + 2 * number, body, end=True)
        for number, body in enumerate(bodies)
    ]
    return wire.PREFACE + wire.settings() + b"".join(calls)


def http1_requests(bodies: list[bytes]) -> bytes:
    return b"".join(
        b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body) for body in bodies
    )


@pytest.mark.slow
@pytest.mark.parametrize("encode", [http2_requests, http1_requests])
async def test_the_requests_of_one_read_are_spread_over_iterations_in_order(encode: Any) -> None:
    """A client that sends 1,000 requests at once must not hold the event loop for much longer than `read_seconds`."""
    route, bodies = SlowRoute(), [b"%d" % number for number in range(REQUESTS)]
    mux = MuxBuilder().path(b"/", route).build()
    async with serving(mux, options=ServerOptions(read_seconds=0.001)) as (_, address), trio.open_nursery() as nursery:
        nursery.start_soon(route.count_iterations)
        stream = await dial(address)
        await stream.send_all(encode(bodies))
        await stream.send_eof()
        await read_all(stream)
        nursery.cancel_scope.cancel()
    assert route.bodies == bodies
    # Each request takes about 50 bytes, so this allows three chunks of input per iteration.
    assert max(route.per_iteration.values()) <= 3 * INPUT_CHUNK_BYTES // 50


@pytest.mark.slow
async def test_an_exception_in_a_certificate_check_closes_only_that_connection(certs: Certificates) -> None:
    class Undecodable(ServerTls):
        is_broken = False

        def check_open_session(self, *args: Any, **options: Any) -> None:
            if self.is_broken:
                raise ValueError("a certificate that cannot be decoded")

    tls = Undecodable(TlsOptions(certs.cert, certs.key), print)
    options = ServerOptions(tls=tls, closes_expired_connections=True, tick_seconds=0.01)
    mux = MuxBuilder().build()
    async with serving(mux, "https://127.0.0.1:0", options=options) as (server, address):
        peer = H2Peer(await dial_tls(address, ssl.create_default_context(cafile=certs.ca), ["h2"]))
        await peer.request(b"/")
        tls.is_broken = True
        await until(lambda: not server.connections)
        tls.is_broken = False
        peer = H2Peer(await dial_tls(address, ssl.create_default_context(cafile=certs.ca), ["h2"]))
        assert (await peer.request(b"/"))[0] == 404


@pytest.mark.slow
async def test_an_exception_while_a_failed_task_is_reset_closes_only_that_connection() -> None:
    """The task of /crash raises, and the HTTP/2 engine raises again when the server resets that task's stream."""

    class Faulty:
        def __init__(self, classify: Classifier) -> None:
            self._engine = ServerConnection(classify)

        def __getattr__(self, name: str) -> Any:
            return getattr(self._engine, name)

        def reset_stream(self, stream_id: int, error_code: int) -> None:
            raise ZeroDivisionError

    async def crash() -> None:
        raise KeyError

    mux = MuxBuilder().path(b"/crash", BufferedRoute(lambda link, *_: link.spawn(crash))).build()
    async with serving(mux, options=ServerOptions(http2=Faulty)) as (_, address):
        # A status of -2 means that the connection closed.
        assert (await H2Peer(await dial(address)).request(b"/crash"))[0] == -2
        assert (await H2Peer(await dial(address)).request(b"/"))[0] == 404
