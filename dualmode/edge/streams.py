"""Dispatch of a connection's HTTP events to routes and sinks, and ownership of the streams' tasks and claims.

A route responds immediately, returns a `Sink` for the rest of the stream, or spawns a task. An exception from any of
them is a bug, and resets only that stream.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from dualmode.edge.call_order import PREPARATION_SECONDS, CallOrder
from dualmode.http.interface import (
    BodyTooLarge,
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Event,
    RequestReceived,
    RequestStarted,
    StreamDrained,
    StreamEnded,
    StreamReset,
)
from dualmode.http.routing import Link, Sink
from dualmode.runtime import log
from dualmode.runtime.memory_budget import Account

_log = log.get("edge", __name__)


class Streams:
    """The streams of one connection. The connection passes itself as the `link` of every call."""

    __slots__ = (
        "_account",
        "_head_starts",
        "_leading",
        "_on_reset",
        "_order",
        "_scopes",
        "_serving",
        "are_over",
        "sinks",
    )

    def __init__(self, account: Account, on_reset: Callable[[], None], head_starts: dict[bytes, int]) -> None:
        """Create an empty table. `on_reset` is called for every stream that is reset, even one without a sink.

        `head_starts` is described in `ServerOptions`.
        """
        self._head_starts = head_starts
        #: The head start of each open stream that has one.
        self._leading: dict[int, int] = {}
        #: Set during a head start.
        self._order: CallOrder | None = None
        self._account = account
        self._on_reset = on_reset
        #: The sink of each stream. Ending a response removes its sink, which then receives nothing more.
        self.sinks: dict[int, Sink] = {}
        #: Whether the engine has reported the end of the connection.
        self.are_over = False
        self._serving = 0
        self._scopes: set[trio.CancelScope] = set()

    def handle(self, link: Link, events: list[Event]) -> None:
        """Dispatch the events from one read or one tick. Never raises."""
        for event in events:
            order = self._order
            if order is None:
                self._dispatch(link, event)
            else:
                for admitted in order.admit(event):
                    self._dispatch(link, admitted)

    def _dispatch(self, link: Link, event: Event) -> None:
        try:
            if type(event) is RequestReceived:  # the hot path: a complete request
                self._serving = stream_id = event.stream_id
                head = event.head
                sink = head.route.serve(link, stream_id, head, event.body)
                if sink is not None:
                    self.sinks[stream_id] = sink
            elif type(event) is DataReceived and (sink := self.sinks.get(event.stream_id)) is not None:
                self._serving = event.stream_id
                sink.on_data(event.data, event.flow_bytes)
                if event.stream_id in self._leading:
                    self._give_head_start(link, self._leading[event.stream_id])
            else:
                self._serving = getattr(event, "stream_id", 0)
                self._handle_rarer(link, event)
        except Exception:
            self._fail(link, self._serving)

    def _give_head_start(self, link: Link, iterations: int) -> None:
        order = self._order
        if order is None:
            order = CallOrder(self._head_starts)
            link.spawn(self._start_waiting_calls, link, order)
            self._order = order
        order.give_head_start(iterations)

    async def _start_waiting_calls(self, link: Link, order: CallOrder) -> None:
        preparations, deadline = link.peer.preparations, trio.current_time() + PREPARATION_SECONDS
        while True:
            if preparations.count and trio.current_time() < deadline:
                with trio.move_on_at(deadline):
                    await preparations.wait()
            for event in order.advance():
                self._dispatch(link, event)
            if order.is_over:
                self._order = None
                return
            await trio.lowlevel.checkpoint()

    def _handle_rarer(self, link: Link, event: Event) -> None:
        match event:
            case DataReceived(stream_id, _, flow_bytes):
                link.acknowledge(stream_id, flow_bytes)  # unwanted data still counts against the window
            case RequestStarted(stream_id, head):
                sink = head.route.serve(link, stream_id, head, b"")
                if sink is not None:
                    self.sinks[stream_id] = sink
                    if head.path in self._head_starts:
                        self._leading[stream_id] = self._head_starts[head.path]
            case StreamEnded(stream_id, trailers):
                sink = self.sinks.get(stream_id)
                if sink is not None:
                    sink.on_end(trailers)
            case StreamDrained(stream_id):
                sink = self.sinks.get(stream_id)
                if sink is not None:
                    sink.on_drained()
            case StreamReset(stream_id, error_code):
                sink = self.sinks.pop(stream_id, None)
                if sink is not None:
                    sink.on_reset(error_code)
                self.end(stream_id)
                self._on_reset()
            case BodyTooLarge(stream_id, head, start):
                head.route.refuse_body(link, stream_id, head, start)
            case ConnectionEnded(error):
                if error:
                    _log.debug("connection ended", peer=link.peer.address, error=error)
                self.are_over = True

    def end(self, stream_id: int) -> None:
        """Remove the sink of a stream whose response is complete or reset, and release the stream's claims."""
        self.sinks.pop(stream_id, None)
        if self._leading:
            self._leading.pop(stream_id, None)
        if self._account.stream_claims:
            self._account.end_stream(stream_id)

    def drained(self, link: Link) -> None:
        """Notify all sinks that the peer is reading again."""
        for stream_id, sink in list(self.sinks.items()):
            try:
                sink.on_drained()
            except Exception:
                self._fail(link, stream_id)

    def spawn(
        self, link: Link, start_task: Callable[..., None], function: Callable[..., Awaitable[Any]], args: Any
    ) -> None:
        """Start a task for the stream that is being served. An exception in the task resets that stream."""
        scope = trio.CancelScope()
        self._scopes.add(scope)
        start_task(self._run_task, link, scope, self._serving, function, args)

    async def _run_task(
        self, link: Link, scope: trio.CancelScope, stream_id: int, function: Callable[..., Awaitable[Any]], args: Any
    ) -> None:
        try:
            with scope:
                await function(*args)
        except Exception:
            self._fail(link, stream_id)
        finally:
            self._scopes.discard(scope)

    def abort(self, link: Link) -> None:
        """Reset every sink and cancel every task, because the connection has closed."""
        for stream_id in list(self.sinks):
            self._reset(link, stream_id, ErrorCode.CANCEL)
        for scope in self._scopes:
            scope.cancel()

    def _fail(self, link: Link, stream_id: int) -> None:
        _log.exception(
            "a call failed; this is a bug in dualmode, please report it", peer=link.peer.address, stream_id=stream_id
        )
        self.cancel(link, stream_id, ErrorCode.INTERNAL_ERROR)

    def cancel(self, link: Link, stream_id: int, error_code: int) -> None:
        """Reset a stream, and notify its sink."""
        self._reset(link, stream_id, error_code)
        link.reset_stream(stream_id, error_code)

    def _reset(self, link: Link, stream_id: int, error_code: int) -> None:
        """Remove a stream's sink and notify it of the reset, logging any exception that it raises."""
        sink = self.sinks.pop(stream_id, None)
        if sink is None:
            return
        try:
            sink.on_reset(error_code)
        except Exception:
            _log.exception(
                "canceling a call failed; this is a bug in dualmode, please report it",
                peer=link.peer.address,
                stream_id=stream_id,
            )
