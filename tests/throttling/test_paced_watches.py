"""Requests on a Watch stream are delayed to fit the rate limit."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import RateSettings
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.throttling.guard import ClientLimits
from dualmode.throttling.paced_watches import paced


async def test_watch_requests_above_the_rate_are_delayed(autojump_clock: trio.testing.MockClock) -> None:
    """The limit is 10 requests per second, with a burst of 10. `paced` wraps a method to delay what it receives."""
    limits = ClientLimits(RateSettings(10, 0), lambda metadata, peer: "a", trio.current_time)
    times = []

    async def watch(stream: ServerStream) -> None:
        started_at = trio.current_time()
        while await stream.receive() is not None:
            times.append(round(trio.current_time() - started_at, 3))

    messages = iter([b""] * 13 + [None])

    async def receive() -> Any:
        return next(messages)

    method = Method("etcdserverpb.Watch", "Watch", Kind.BIDI, pb.WatchRequest, pb.WatchResponse, watch)
    await paced(method, limits).handler(SimpleNamespace(receive=receive, metadata=None, peer=None))  # type: ignore
    assert times == [0.0] * 11 + [0.1, 0.2], "the first request is counted with the call itself"


def test_lease_keep_alive_streams_are_not_delayed() -> None:
    """`paced` wraps a streaming method to rate-limit its messages, and returns an exempt method unchanged."""
    limits = ClientLimits(RateSettings(10, 0), lambda metadata, peer: "a", trio.current_time)
    method = Method("etcdserverpb.Lease", "LeaseKeepAlive", Kind.BIDI, None, None, lambda stream: None)
    assert paced(method, limits) is method
