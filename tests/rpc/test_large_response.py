"""A large response waits for a slow client, up to a timeout."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from dualmode import limits
from dualmode.errors import RpcError
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS, UNREAD, LargeResponse
from tests.rpc.fake_link import FakeLink

CHUNKS = [b"a" * 1000] * 5


class CountingBody:
    """A response body that counts the chunks sent."""

    def __init__(self) -> None:
        self.sent = 0

    def start(self) -> None:
        pass

    def send(self, chunk: bytes) -> None:
        self.sent += 1

    def end(self, error: RpcError | None) -> None:
        pass


def stalled_response() -> tuple[FakeLink, CountingBody, LargeResponse]:
    """Return a link whose client has not read the earlier data, a body, and a response that waits for the client."""
    link = FakeLink()
    link.unsent = 4 * limits.STREAM_UNSENT_BYTES
    return link, CountingBody(), LargeResponse(link, 1)


async def test_sending_waits_for_the_client_to_read(autojump_clock: trio.testing.MockClock) -> None:
    """The send buffer starts at 4 times its limit, so only one chunk is sent until the client has read the excess.

    Each pause is just below the 60 s timeout for a client that reads nothing.
    """
    link, body, reply = stalled_response()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reply.send, body, iter(CHUNKS), trio.lowlevel.checkpoint)
        for _ in range(3):  # slow, but it reads
            await trio.sleep(59)
            assert body.sent == 1
            link.unsent -= limits.STREAM_UNSENT_BYTES
            reply.on_drained()
    assert body.sent == len(CHUNKS)


async def test_sending_stays_paused_after_a_drain_notification_if_the_client_has_read_nothing(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The send buffer starts above its limit. `on_drained` resumes sending only if `link.unsent` has really fallen."""
    link, body, reply = stalled_response()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reply.send, body, iter(CHUNKS), trio.lowlevel.checkpoint)
        await trio.sleep(1)
        reply.on_drained()
        await trio.sleep(1)
        assert body.sent == 1
        link.unsent = 0
        reply.on_drained()
    assert body.sent == len(CHUNKS)


@pytest.mark.parametrize("is_woken", [False, True])
async def test_a_client_that_never_reads_times_out(autojump_clock: trio.testing.MockClock, is_woken: bool) -> None:
    """With `is_woken`, drain notifications arrive without any progress, and must not extend the timeout."""
    link = FakeLink()
    link.unsent = 4 * limits.STREAM_UNSENT_BYTES
    reply = LargeResponse(link, 1)

    async def wake() -> None:
        while is_woken:
            await trio.sleep(READER_TIMEOUT_SECONDS / 3)
            reply.on_drained()

    started_at = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wake)
        with pytest.raises(RpcError) as caught:
            await reply.send(CountingBody(), iter(CHUNKS), trio.lowlevel.checkpoint)
        nursery.cancel_scope.cancel()
    assert caught.value == UNREAD
    assert trio.current_time() - started_at == pytest.approx(READER_TIMEOUT_SECONDS)


async def test_sending_stops_when_the_client_disconnects() -> None:
    _, body, reply = stalled_response()
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reply.send, body, iter(CHUNKS), trio.lowlevel.checkpoint)
            await trio.testing.wait_all_tasks_blocked()
            reply.on_reset(8)  # RST_STREAM with CANCEL
    assert (reply.is_gone, body.sent) == (True, 1)
