"""The proxy's own calls wait for a connection with capacity, within their timeout."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing

from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.endpoints.internal_calls import EndpointCalls, ready_connection


class FakeConnection:
    """A connection that has no free stream until `free_stream` is called."""

    def __init__(self) -> None:
        self.can_open_stream = False
        self._waiting: list[Callable[[], None]] = []

    def when_capacity(self, call: Callable[[], None]) -> None:
        self._waiting.append(call)

    def free_stream(self) -> None:
        self.can_open_stream = True
        for call in self._waiting:
            call()


class FakeUpstreams:
    """Upstreams that have no endpoint until `finish_round` is called."""

    def __init__(self) -> None:
        self.pool = self
        self.ready: Any = None
        self._waiting: list[Any] = []

    def when_ready(self, call: Any, hold: object) -> None:
        self._waiting.append(call)

    def no_endpoint(self, hold: object = None) -> CallError:
        return CallError(Code.UNAVAILABLE, "no endpoint is available: nobody is there", may_have_left=False)

    def stop_waiting(self, call: Any) -> None:
        self._waiting = [one for one in self._waiting if one is not call]

    def with_capacity(self, full: Any) -> None:
        """Return None; there is no other connection."""

    def when_capacity(self, full: Any, call: Callable[[], None]) -> None:
        full.when_capacity(call)

    def finish_round(self, result: Any, ready: Any) -> None:
        """Report `result` as the result of the round. `ready` is the connection that the waiter then finds."""
        self.ready = ready
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            call(result)


async def test_a_call_waits_for_an_endpoint_and_then_for_a_free_stream() -> None:
    """`finish_round(result, ready)` ends a round of connection attempts and makes `ready` the current connection."""
    upstreams, connection, found = FakeUpstreams(), FakeConnection(), list[Any]()

    async def wait() -> None:
        found.append(await ready_connection(upstreams))  # type: ignore[arg-type]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        upstreams.finish_round(FakeConnection(), None)  # connected, then lost before the waiter ran
        await trio.testing.wait_all_tasks_blocked()
        upstreams.finish_round(connection, connection)
        await trio.testing.wait_all_tasks_blocked()
        assert found == []
        connection.free_stream()
    assert found == [connection]


async def test_a_call_is_unavailable_after_a_failed_round_of_connection_attempts() -> None:
    """`finish_round(None, None)` reports that no endpoint connected. `may_have_left` is False for an unsent request."""
    upstreams = FakeUpstreams()

    async def end_round() -> None:
        await trio.testing.wait_all_tasks_blocked()
        upstreams.finish_round(None, None)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_round)
        with pytest.raises(CallError) as raised:
            await EndpointCalls(upstreams).unary("/a/b", b"", timeout=5)  # type: ignore[arg-type]
    assert (raised.value.code, raised.value.may_have_left) == (Code.UNAVAILABLE, False)
    assert "nobody is there" in raised.value.message


async def test_waiting_for_a_connection_times_out(autojump_clock: trio.testing.MockClock) -> None:
    calls = EndpointCalls(FakeUpstreams())  # type: ignore[arg-type]
    for call in (calls.unary("/a/b", b"", timeout=5), calls.stream("/a/b", timeout=5)):
        with pytest.raises(CallError) as raised:
            await call
        assert (raised.value.code, raised.value.may_have_left) == (Code.DEADLINE_EXCEEDED, False)
    assert trio.current_time() == 10
