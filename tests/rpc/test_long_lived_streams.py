"""Long-lived streams end when their server shuts down."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.rpc.calls import Kind, Method
from dualmode.rpc.long_lived_streams import LongLivedStreams


class Stream:
    """The subset of `ServerStream` that these tests need."""

    def __init__(self) -> None:
        self.ended_with: list[RpcError | None] = []

    def end(self, error: RpcError | None = None) -> None:
        self.ended_with.append(error)


async def test_shutdown_ends_open_watches_and_refuses_new_ones_but_leaves_snapshots_running() -> None:
    """`held` wraps a long-lived method so that `end` can stop its streams, and returns other methods unchanged."""

    async def serve(stream: Any) -> None:
        await trio.sleep_forever()

    streams = LongLivedStreams()
    snapshot = Method("etcdserverpb.Maintenance", "Snapshot", Kind.SERVER_STREAM, None, None, serve)
    watch = Method("etcdserverpb.Watch", "Watch", Kind.BIDI, None, None, serve)
    assert streams.held(snapshot) is snapshot
    handler: Any = streams.held(watch).handler
    gone, open_one = Stream(), Stream()
    async with trio.open_nursery() as nursery:
        with trio.move_on_after(0):
            await handler(gone)
        nursery.start_soon(handler, open_one)
        await trio.testing.wait_all_tasks_blocked()
        streams.end()
        assert (gone.ended_with, open_one.ended_with) == ([], [errors.STOPPED])
        nursery.cancel_scope.cancel()
    with pytest.raises(RpcError) as refused:
        await handler(Stream())
    assert refused.value == errors.STOPPED
