"""The Watch call: backpressure on its requests, and how it ends."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.replica.leader_streams import LeaderStreams
from dualmode.member.watch.service import WatchService
from dualmode.member.watch.watcher import WATCH_SLICE_CHANGES
from dualmode.rpc.calls import ServerStream
from tests.member.watch.fakes import FakeStream, WatchHarness


class LiveStream(FakeStream):
    """A stream with a simulated client, which sends with `request` and ends its input with `half_close`."""

    def __init__(self) -> None:
        super().__init__()
        self._to_server, self._inbox = trio.open_memory_channel[bytes](math.inf)
        self.received = 0

    def request(self, **fields: Any) -> None:
        self._to_server.send_nowait(pb.WatchRequest(**fields).SerializeToString())

    def half_close(self) -> None:
        self._to_server.close()

    async def receive(self) -> bytes | None:
        try:
            message = await self._inbox.receive()
        except trio.EndOfChannel:
            return None
        self.received += 1
        return message


class WatchCall:
    """A running watch service with one call."""

    def __init__(self, nursery: trio.Nursery, authorize: Any = None, has_leader: bool = False) -> None:
        self.watches = WatchHarness()
        options = {"authorize": authorize} if authorize else {}
        self.leader_streams = LeaderStreams()
        self.service = WatchService(self.watches.hub, self.leader_streams, **options)
        self.stream = LiveStream()
        self.stream.metadata.has_leader = has_leader
        self.outcome: Any = None
        nursery.start_soon(self.service.run)
        nursery.start_soon(self._call)

    async def _call(self) -> None:
        try:
            await self.service.watch(self.stream)
            self.outcome = "returned"
        except RpcError as error:
            self.outcome = error

    async def wait_for_responses(self) -> list[Any]:
        """Wait until all tasks are blocked, and return the responses sent to the client."""
        await trio.testing.wait_all_tasks_blocked(0.01)
        return self.stream.take_responses()


@asynccontextmanager
async def watch_call(**options: Any) -> AsyncIterator[WatchCall]:
    async with trio.open_nursery() as nursery:
        yield WatchCall(nursery, **options)
        nursery.cancel_scope.cancel()


async def test_a_watch_is_created_receives_events_and_progress_and_is_canceled(autojump_clock: Any) -> None:
    async with watch_call() as call:
        call.stream.request(create_request={"key": b"a"})
        (created,) = await call.wait_for_responses()
        assert created.created
        call.watches.put(b"a")
        (event,) = await call.wait_for_responses()
        assert event.events[0].kv.key == b"a"
        call.stream.request(progress_request={})
        call.stream.request(cancel_request={"watch_id": 0})
        call.stream.request()
        progress, canceled = await call.wait_for_responses()
        assert (progress.watch_id, canceled.canceled) == (-1, True)


async def test_the_background_task_replays_history(autojump_clock: Any) -> None:
    async with watch_call() as call:
        for _ in range(3 * WATCH_SLICE_CHANGES):
            call.watches.put(b"a")
        call.stream.request(create_request={"key": b"a", "start_revision": 2})
        created, *responses = await call.wait_for_responses()
        assert created.created
        assert sum(len(response.events) for response in responses) == 3 * WATCH_SLICE_CHANGES
        call.stream.request(create_request={"key": b"a", "start_revision": 3 * WATCH_SLICE_CHANGES})
        assert len(await call.wait_for_responses()) == 2, "the task resumes after being idle"


async def test_a_half_closed_client_still_receives_events(autojump_clock: Any) -> None:
    async with watch_call() as call:
        call.stream.request(create_request={"key": b"a"})
        call.stream.half_close()
        await call.wait_for_responses()
        call.watches.put(b"a")
        assert len(await call.wait_for_responses()) == 1
        assert not call.outcome
        call.stream.disconnect()
        await call.wait_for_responses()
        assert call.outcome == "returned"
        assert call.watches.hub.streams == 0


async def test_requests_are_paused_while_the_client_does_not_read(autojump_clock: Any) -> None:
    """With a full send buffer, the server takes only one more request until it drains.

    A disconnect still ends the call.
    """
    async with watch_call() as call:
        call.stream.request(create_request={"key": b"a"})
        await call.wait_for_responses()
        call.stream.is_stalled = True
        while call.stream.unsent_bytes <= limits.WATCH_STREAM_UNSENT_BYTES:
            call.watches.put(b"a", b"v" * 100_000)
        received = call.stream.received
        for _ in range(10):
            call.stream.request(progress_request={})
        await call.wait_for_responses()
        assert call.stream.received == received + 1
        call.stream.drain()
        await call.wait_for_responses()
        assert call.stream.received == received + 10
        call.stream.is_stalled = True
        call.stream.unsent_bytes = 2 * limits.WATCH_STREAM_UNSENT_BYTES
        call.stream.request(progress_request={})
        await call.wait_for_responses()
        call.stream.disconnect()
        call.stream.half_close()
        await call.wait_for_responses()
        assert call.outcome == "returned"


async def test_progress_notifications_are_sent_periodically(autojump_clock: Any) -> None:
    async with watch_call() as call:
        call.stream.request(create_request={"key": b"a", "progress_notify": True})
        await call.wait_for_responses()
        await trio.sleep(601)
        (progress,) = call.stream.take_responses()
        assert (progress.watch_id, progress.header.revision, len(progress.events)) == (0, 1, 0)


@pytest.mark.parametrize(("interval_seconds", "expected"), [(0.001, 100), (0.1, 100), (0.7, 14)])
async def test_a_short_progress_interval_is_honoured_down_to_100_ms(
    autojump_clock: Any, interval_seconds: float, expected: int
) -> None:
    async with watch_call() as call:
        call.watches.progress_seconds = interval_seconds
        call.stream.request(create_request={"key": b"a", "progress_notify": True})
        await call.wait_for_responses()
        await trio.sleep(10)
        assert len(call.stream.take_responses()) == pytest.approx(expected, rel=0.15)


async def test_a_refused_watch_leaves_the_stream_open(autojump_clock: Any) -> None:
    checked: list[tuple[bytes, bytes]] = []

    def authorize(stream: ServerStream, key: bytes, range_end: bytes) -> None:
        checked.append((key, range_end))
        if range_end:
            raise errors.PERMISSION_DENIED

    async with watch_call(authorize=authorize) as call:
        # A from-key watch must be authorized as an open-ended range (GHSA-xg4h-6gfc-h4m8).
        call.stream.request(create_request={"key": b"a", "range_end": b"\0"})
        call.stream.request(create_request={"key": b"", "range_end": b""})
        refused, created = await call.wait_for_responses()
        assert checked == [(b"a", b"\0"), (b"\0", b"")]
        assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
        assert refused.cancel_reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        assert (created.watch_id, created.created, created.canceled) == (0, True, False)


@pytest.mark.parametrize("has_leader", [True, False])
async def test_leader_loss_closes_only_require_leader_streams(autojump_clock: Any, has_leader: bool) -> None:
    """`has_leader` is the client's "hasleader" metadata, which asks the server to end the stream without a leader."""
    async with watch_call(has_leader=has_leader) as call:
        await call.wait_for_responses()
        call.leader_streams.leader_lost()
        assert call.stream.error == (errors.NO_LEADER if has_leader else None)


async def test_a_malformed_request_fails_the_call(autojump_clock: Any) -> None:
    async with watch_call() as call:
        call.stream._to_server.send_nowait(b"\xff")
        await call.wait_for_responses()
        assert isinstance(call.outcome, RpcError)
        assert call.outcome.message.startswith("grpc: error unmarshalling request")
        assert call.watches.hub.streams == 0


async def test_the_service_exposes_the_watch_method(autojump_clock: Any) -> None:
    async with watch_call() as call:
        assert [method.path for method in call.service.methods()] == [b"/etcdserverpb.Watch/Watch"]


@pytest.mark.slow
async def test_an_event_reaches_only_its_watch_among_ten_thousand_on_one_stream(autojump_clock: Any) -> None:
    async with watch_call() as call:
        for number in range(10_000):
            call.stream.request(create_request={"key": b"k%d" % number})
        responses = await call.wait_for_responses()
        assert [response.watch_id for response in responses] == list(range(10_000))
        call.watches.put(b"k7777")
        (response,) = await call.wait_for_responses()
        assert response.watch_id == 7777
