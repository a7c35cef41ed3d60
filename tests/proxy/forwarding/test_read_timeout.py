"""Requests that exceed `--proxy-read-timeout`."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from dualmode.errors import Code
from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, Fields, RequestHead
from dualmode.http.routing import PeerIdentity
from dualmode.proxy.forwarding.read_timeout import ReadTimeouts
from dualmode.rpc.grpc.status import HEAD, OK_TRAILERS
from tests.edge.fakes import RecordingSink
from tests.rpc.fake_link import FakeLink, grpc_head

PEER = PeerIdentity("client", is_tls=False)
JSON = RequestHead(b"POST", b"http", b"x", b"/v3/kv/put", ())
GRPC = grpc_head(b"/etcdserverpb.KV/Put")


class ParkingRoute:
    """A route whose requests the test answers."""

    def __init__(self, body_limit: int) -> None:
        self.body_limit = body_limit
        self.sinks: list[RecordingSink] = []

    def serve(self, link: Any, stream_id: int, head: RequestHead, body: bytes) -> RecordingSink:
        self.sinks.append(RecordingSink(link, stream_id))
        return self.sinks[-1]

    def refuse_body(self, *_: object) -> None: ...


@pytest.mark.parametrize("body_limit", [STREAMED, WHOLE_OR_STREAMED, 100])
@pytest.mark.parametrize("head", [JSON, GRPC])
async def test_a_request_without_a_timely_response_fails(
    head: RequestHead, body_limit: int, autojump_clock: MockClock
) -> None:
    """The 5 s timeout starts when the request is complete, and a late response is discarded.

    `body_limit` selects whether the inner route, which never responds by itself, streams or buffers the body.
    """
    parked, link = ParkingRoute(body_limit), FakeLink()
    timeouts = ReadTimeouts(5.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timeouts.run)
        sink = timeouts(head, PEER, parked).serve(link, 1, head, b"" if body_limit == STREAMED else b"body")
        assert sink is not None
        if body_limit == STREAMED:
            await trio.sleep(60)  # the request is still incomplete
            assert link.response().head is None
            sink.on_end(())
        await trio.sleep(4)
        assert link.response().head is None
        await trio.sleep(2)
        response = link.response()
        assert response.field(b":status") == (b"200" if head is GRPC else b"504")
        if head is GRPC:
            assert response.grpc_status[0] == Code.UNAVAILABLE  # clients would retry a write after DEADLINE_EXCEEDED
        assert "did not respond within 5 s" in f"{response.head and response.head.pairs}{response.body!r}"
        assert any(isinstance(event, tuple) for event in parked.sinks[0].events)  # the member sees a reset
        parked.sinks[0].link.respond(1, HEAD, b"late", OK_TRAILERS)
        assert response.body != b"late"
        assert not timeouts.waiting
        nursery.cancel_scope.cancel()


async def test_the_timeout_does_not_apply_once_the_response_has_started(autojump_clock: MockClock) -> None:
    parked, link = ParkingRoute(STREAMED), FakeLink()
    timeouts = ReadTimeouts(5.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timeouts.run)
        sink = timeouts(JSON, PEER, parked).serve(link, 1, JSON, b"")
        assert sink is not None
        sink.on_end(())
        parked.sinks[0].link.start_response(1, Fields((b":status", b"200")))
        await trio.sleep(60)
        parked.sinks[0].link.send_data(1, b"slow", True)
        assert (link.response().body, link.response().is_ended) == (b"slow", True)
        nursery.cancel_scope.cancel()
