"""The write timeout for members that stop accepting data."""

from __future__ import annotations

import pytest
import trio

from dualmode.client.status import CallError
from dualmode.client.upstream.calls import UnaryClientCall
from dualmode.client.upstream.connecting import connect
from dualmode.edge.flusher import Flusher
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints.probing import request_head
from dualmode.proxy.endpoints.write_timeout import Stall, end_stalls
from dualmode.urls import Url

#: A sample of a connection: the time, the unsent bytes, and when the member last sent data.
Sample = tuple[float, int, float]


@pytest.mark.parametrize(
    ("samples", "lasts_seconds"),
    [
        ([(100.0, 0, 10.0)], 0),  # idle for a long time
        ([(100.0, 0, 10.0), (101.0, 5, 10.0)], 1),  # the stall began after the previous sample
        ([(100.0, 5, 10.0), (101.0, 5, 10.0), (104.0, 9, 10.0)], 4),
        ([(100.0, 5, 10.0), (104.0, 4, 10.0)], 0),  # the member reads slowly
        ([(100.0, 5, 10.0), (104.0, 9, 103.0)], 0),  # the backlog grew, but the member is responding
        ([(100.0, 5, 10.0), (104.0, 0, 10.0), (105.0, 5, 10.0)], 1),
    ],
)
def test_the_duration_of_a_write_stall_is_measured(samples: list[Sample], lasts_seconds: float) -> None:
    """Each sample is (time, unsent bytes, time at which the member last sent data)."""
    stall = Stall()
    assert [stall.lasts_seconds(*sample) for sample in samples][-1] == lasts_seconds


async def test_a_call_to_a_frozen_member_fails() -> None:
    """The member sends an empty HTTP/2 SETTINGS frame and never reads. `end_stalls` enforces a 0.2 s write timeout."""

    async def greet(stream: trio.SocketStream) -> None:
        await stream.send_all(b"\0\0\0\4\0\0\0\0\0")
        await trio.sleep_forever()

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            nursery.start_soon(trio.serve_listeners, greet, [listener])
            target, flusher = Url("http", "127.0.0.1", listener.socket.getsockname()[1]), Flusher()
            flusher.start(nursery)
            connection = await connect(target, None, ClientConnection, flusher, nursery.start_soon)
            nursery.start_soon(end_stalls, connection, 0.2)
            call = UnaryClientCall(connection)
            call.start(request_head(target, b"/etcdserverpb.KV/Put"), bytes(1_000_000))
            with pytest.raises(CallError, match=r"it has accepted no data for 0\.2 s"):
                await call.result()
            nursery.cancel_scope.cancel()
