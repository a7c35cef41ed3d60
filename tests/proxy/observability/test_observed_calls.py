"""Observers are notified exactly once per call."""

from __future__ import annotations

from typing import Any

import trio

from dualmode.proxy.observability.observed_calls import CLIENT_LEFT, ObservedCall, note_endpoint
from tests.rpc.fake_link import FakeLink, grpc_head


class Sink:
    """The sink of a response that is sent in chunks."""

    is_reset = False

    def on_reset(self, error_code: int) -> None:
        self.is_reset = True


def test_a_disconnect_during_a_large_response_is_reported() -> None:
    """The client resets stream 1. The reset reaches the response's sender (`sink`), and the observer learns why."""
    link, sink, ended = FakeLink(), Sink(), list[str]()
    call: Any = ObservedCall(
        link, grpc_head(b"/a/b"), lambda: 0.0, [lambda finished: ended.append(finished.problem)], 0
    )
    call.attach(1, sink)
    link.sinks[1].on_reset(8)
    assert (sink.is_reset, ended) == (True, [CLIENT_LEFT])


async def test_each_call_task_records_its_own_endpoint() -> None:
    """`note_endpoint` records where the running task forwarded its call. The last value wins, and None clears it."""
    endpoints = list[str]()

    async def run_call(call: ObservedCall, endpoint: str | None) -> None:
        note_endpoint("the first")
        await trio.lowlevel.checkpoint()
        note_endpoint(endpoint)
        call.finish()

    async with trio.open_nursery() as nursery:
        link = FakeLink(nursery)
        for endpoint in ("a", "b", None):
            call = ObservedCall(
                link, grpc_head(b"/a/b"), lambda: 0.0, [lambda finished: endpoints.append(finished.endpoint)], 0
            )
            call.spawn(run_call, call, endpoint)
    note_endpoint("outside any call")
    assert sorted(endpoints) == ["", "a", "b"]
