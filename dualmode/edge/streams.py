"""Does: gives what has come on a connection's streams to those who serve them, and looks after their tasks.

A route answers a call at once, or leaves a `Sink` that hears what else comes on its stream, or has a task. Whatever one
of these raises is a fault of ours: it ends that one stream and nothing else.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import trio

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

_log = log.get("edge")


class Streams:
    """Those of one connection, which drives it, and hands itself in as the `link` of every call."""

    __slots__ = ("_on_reset", "_scopes", "_serving", "are_over", "sinks")

    def __init__(self, on_reset: Callable[[], None]) -> None:
        """`on_reset` hears of every stream that is reset, also where there is no sink."""
        self._on_reset = on_reset
        #: Who listens to a stream. Whoever ends an answer takes its sink out: it hears no more.
        self.sinks: dict[int, Sink] = {}
        #: The engine has said that nothing more will come.
        self.are_over = False
        self._serving = 0
        self._scopes: set[trio.CancelScope] = set()

    def handle(self, link: Link, events: Sequence[Event]) -> None:
        """Serves all that a read, or the time, has brought. Never raises."""
        for event in events:
            try:
                if type(event) is RequestReceived:  # the hot path: a whole call
                    self._serving = stream_id = event.stream_id
                    head = event.head
                    sink = head.route.serve(link, stream_id, head, event.body)
                    if sink is not None:
                        self.sinks[stream_id] = sink
                elif type(event) is DataReceived and (sink := self.sinks.get(event.stream_id)) is not None:
                    self._serving = event.stream_id
                    sink.on_data(event.data, event.flow_bytes)
                else:
                    self._serving = getattr(event, "stream_id", 0)
                    self._handle_rarer(link, event)
            except Exception:
                self._fail(link, self._serving)

    def _handle_rarer(self, link: Link, event: Event) -> None:
        match event:
            case DataReceived(stream_id, _, flow_bytes):
                link.acknowledge(stream_id, flow_bytes)  # nobody wants it, but it counts against the window
            case RequestStarted(stream_id, head):
                sink = head.route.serve(link, stream_id, head, b"")
                if sink is not None:
                    self.sinks[stream_id] = sink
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
                self._on_reset()
            case BodyTooLarge(stream_id, head, start):
                head.route.refuse_body(link, stream_id, head, start)
            case ConnectionEnded(error):
                if error:
                    _log.debug("connection ended", peer=link.peer.address, error=error)
                self.are_over = True

    def drained(self, link: Link) -> None:
        """The peer reads again: whoever held back may go on."""
        for stream_id, sink in list(self.sinks.items()):
            try:
                sink.on_drained()
            except Exception:
                self._fail(link, stream_id)

    def spawn(
        self, link: Link, start_task: Callable[..., None], function: Callable[..., Awaitable[Any]], args: Any
    ) -> None:
        """Has `start_task` run a task of the stream that is served just now. What the task raises ends that stream."""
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

    def cut(self, link: Link) -> None:
        """The connection is gone: every sink hears of it, and every task ends."""
        for stream_id in list(self.sinks):
            self._reset(link, stream_id, ErrorCode.CANCEL)
        for scope in self._scopes:
            scope.cancel()

    def _fail(self, link: Link, stream_id: int) -> None:
        _log.exception(
            "a call failed; this is a bug in dualmode, please report it", peer=link.peer.address, stream_id=stream_id
        )
        self._reset(link, stream_id, ErrorCode.INTERNAL_ERROR)
        link.reset_stream(stream_id, ErrorCode.INTERNAL_ERROR)

    def _reset(self, link: Link, stream_id: int, error_code: int) -> None:
        """The last call a sink hears, whatever it makes of it."""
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
