"""Does: what a unary call can do whatever carried it: hear that its client has gone, be late, have a task."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import trio

from dualmode import errors
from dualmode.errors import Code, RpcError
from dualmode.http.interface import Pairs
from dualmode.http.routing import Link, PeerIdentity
from dualmode.rpc.calls import Turn
from dualmode.rpc.handler_errors import status_of
from dualmode.rpc.large_response import LargeResponse, LongBody, cut
from dualmode.rpc.metadata import CallMetadata
from dualmode.rpc.method_table import Entry
from dualmode.rpc.tasks import run_call, scope_for

if TYPE_CHECKING:
    from dualmode.edge.connection import Connection

_NO_ANSWER: Final = RpcError(Code.INTERNAL, "the handler returned without a response")


class UnaryBase:
    """Common half of the calls over gRPC and JSON: `rpc.calls.UnaryCall`, and the Sink that hears of a reset.

    Carriers add `reply` and `_send_error`; whoever answers asks `_finish` first, so that a call is answered once.
    """

    __slots__ = ("_gone", "_has_deadline", "deadline_seconds", "entry", "is_over", "link", "metadata", "stream_id")

    #: Set by `Deadlines`.
    deadline_seconds: float

    def __init__(self, entry: Entry, link: Link, stream_id: int, metadata: CallMetadata) -> None:
        self.entry = entry
        #: A Connection, but for what goes around one: compiled code then calls it without looking its methods up.
        self.link: Connection | Link = link
        self.stream_id = stream_id
        self.metadata = metadata
        #: Answered, or its client has gone.
        self.is_over = False
        self._gone: Callable[[], None] | None = None
        self._has_deadline = False

    @property
    def peer(self) -> PeerIdentity:
        return self.link.peer

    @property
    def is_awaited(self) -> bool:
        """See calls.Reply. Nobody tells a call that has no Sink of its end, so the connection is asked."""
        return not self.is_over and self.link.is_awaited(self.stream_id)

    def reply(self, message: bytes) -> None:
        raise NotImplementedError

    def fail(self, error: RpcError) -> None:
        error.forget_raising()
        if not self.is_over:
            self.end()
            self.entry.counters.ended(error.code)
            self._send_error(error)

    def _send_error(self, error: RpcError) -> None:
        raise NotImplementedError

    def expire(self) -> None:
        self.fail(self._error_when_late())

    def _error_when_late(self) -> RpcError:
        """What the client is told when its time is over."""
        return errors.DEADLINE_EXCEEDED

    def end(self) -> None:
        """The call is over; nothing that is said later has an effect."""
        self.is_over = True
        if self._has_deadline:
            self.entry.shared.deadlines.forget(self)

    def park(self) -> UnaryBase | None:
        """The handler has returned without an answer. Gives the Sink, if somebody wants to hear of resets."""
        if self.is_over:
            return None
        if self.metadata.timeout_seconds is not None:
            self._has_deadline = True
            self.entry.shared.deadlines.park(self, self.metadata.timeout_seconds)
        return self if self._gone is not None else None

    def on_gone(self, callback: Callable[[], None]) -> None:
        self._gone = callback

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        scope = scope_for(self.metadata.timeout_seconds)
        self.on_gone(scope.cancel)
        method = self.entry.method

        async def run() -> None:
            error = await run_call(scope, f"{method.service}/{method.name}", function, *args)
            if error == errors.DEADLINE_EXCEEDED:
                error = self._error_when_late()
            self.fail(_NO_ANSWER if error is None else error)

        self.link.spawn(run)

    async def reply_long(self, size_bytes: int, pieces: Iterator[bytes], turn: Turn) -> None:
        if self.is_over:
            return
        self.end()
        counters, sending, body = (
            self.entry.counters,
            LargeResponse(self.link, self.stream_id),
            self._long_body(size_bytes),
        )
        error: RpcError | None = self._error_when_late()  # unless it says otherwise
        try:
            await sending.send(body, pieces, turn)
            error = None
        except Exception as fault:
            error = status_of(fault, self.entry.method.path.decode())
        finally:
            if sending.is_gone:
                counters.ended(Code.CANCELLED)
            else:
                counters.ended(Code.OK if error is None else error.code)
                counters.sent_bytes += size_bytes
                body.end(error)

    def _reply_in_chunks(self, message: bytes) -> None:
        """For an answer that is here, but too long to be sent in one turn of the loop."""
        self.spawn(self.reply_long, len(message), cut(message), trio.lowlevel.checkpoint)

    def _long_body(self, size_bytes: int) -> LongBody:
        """What says a message of this size."""
        raise NotImplementedError

    # --- Sink: the request is here as a whole, so only its end is of interest ---------------------------------

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """Never called."""

    def on_end(self, trailers: Pairs) -> None:
        """Never called."""

    def on_drained(self) -> None:
        """Nothing waits for it."""

    def on_reset(self, error_code: int) -> None:
        """The client has gone."""
        if self.is_over:
            return
        self.end()
        self.entry.counters.ended(Code.CANCELLED)
        if self._gone is not None:
            self._gone()
