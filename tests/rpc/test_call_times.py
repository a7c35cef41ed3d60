"""Each call is timed once, from its request to its response."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.rpc.call_times import CallTimes
from dualmode.rpc.calls import Kind, Method, UnaryCall
from tests.rpc.calling import call_unary

LABELS = ("unary", "etcdserverpb.KV", "Put")


async def test_a_unary_call_is_timed_whether_it_succeeds_or_fails() -> None:
    now = [0.0]

    def handle(call: UnaryCall, message: bytes) -> None:
        assert call.metadata is not None
        now[0] += 0.5
        if message == b"raise":
            raise errors.EMPTY_KEY
        call.reply(message)

    times = CallTimes(lambda: now[0])
    method = times.timed(Method(*LABELS[1:], Kind.UNARY, pb.PutRequest, pb.PutResponse, handle))
    handler: Any = method.handler
    assert await call_unary(handler, b"now") == b"now"
    with pytest.raises(RpcError):
        await call_unary(handler, b"raise")
    histogram = times.histograms[LABELS]
    assert (histogram.count, histogram.total) == (2, 1.0)
    assert {labels: one.count for labels, one in times.requests.items()} == {("Put", "true"): 1, ("Put", "false"): 1}


async def test_a_stream_is_timed_until_its_handler_returns() -> None:
    now = [0.0]

    async def handle(stream: Any) -> None:
        now[0] += 3

    times = CallTimes(lambda: now[0])
    method = times.timed(Method("a.B", "C", Kind.BIDI, None, None, handle))
    handler: Any = method.handler
    await handler(None)
    assert times.histograms["bidi_stream", "a.B", "C"].total == 3
