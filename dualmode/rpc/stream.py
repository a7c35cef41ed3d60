"""The transport-independent part of a streaming call: the handler's task, the request queue and backpressure."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from dualmode import errors, limits
from dualmode.errors import Code, RpcError, copy_of
from dualmode.http.interface import Pairs
from dualmode.http.routing import Link, PeerIdentity
from dualmode.rpc.calls import StreamHandler
from dualmode.rpc.grpc.framing import SharedMessage, unframed
from dualmode.rpc.handler_errors import abandon
from dualmode.rpc.inbox import Inbox, Splitter
from dualmode.rpc.metadata import CallMetadata
from dualmode.rpc.method_table import MethodEntry
from dualmode.rpc.tasks import run_call, scope_for
from dualmode.runtime.memory_budget import Claim
from dualmode.runtime.waking import Signal

if TYPE_CHECKING:
    from dualmode.edge.connection import Connection


class StreamBase:
    """The base of the `rpc.calls.ServerStream` implementations for gRPC and JSON.

    A stream ends exactly once: when its handler returns, raises or times out, when `end` is called, or when the client
    leaves. Subclasses implement `_send_message`, `_send_shared`, `_send_part` and `_send_end`.
    """

    __slots__ = (
        "_disconnect_callbacks",
        "_drained",
        "_drained_callbacks",
        "_scope",
        "entry",
        "inbox",
        "is_in_message",
        "is_open",
        "link",
        "metadata",
        "stream_id",
    )

    def __init__(
        self, entry: MethodEntry, link: Link, stream_id: int, metadata: CallMetadata, splitter: Splitter
    ) -> None:
        self.entry = entry
        #: Naming the usual class lets compiled code call its methods directly.
        self.link: Connection | Link = link
        self.stream_id = stream_id
        self.metadata = metadata
        self.inbox = Inbox(link, stream_id, splitter)
        self.is_open = True
        #: Whether only some parts of a message have been sent.
        self.is_in_message = False
        self._scope = scope_for(metadata.timeout_seconds)
        self._drained = Signal()
        self._drained_callbacks: list[Callable[[], None]] = []
        self._disconnect_callbacks: list[Callable[[], None]] = []
        entry.counters.started += 1

    @property
    def peer(self) -> PeerIdentity:
        return self.link.peer

    # --- Implemented by each transport ------------------------------------------------------------------------

    def _send_message(self, message: bytes) -> None:
        raise NotImplementedError

    def _send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        raise NotImplementedError

    def _send_part(self, part: bytes, left_bytes: int, is_first: bool) -> None:
        raise NotImplementedError

    def _send_end(self, error: RpcError | None) -> None:
        raise NotImplementedError

    # --- The task ---------------------------------------------------------------------------------------------

    def start(self) -> StreamSink | None:
        """Run the `before_call` hook and start the handler.

        Return the request's Sink, or None if the call is refused.
        """
        try:
            if self.metadata.refusal is not None:
                raise copy_of(self.metadata.refusal)
            self.entry.shared.before_call(self.metadata, self.entry.method)
        except RpcError as error:
            self._finish(error)
            return None
        self.link.spawn(self._run)
        return StreamSink(self)

    async def _run(self) -> None:
        method = self.entry.method
        handler = cast(StreamHandler, method.handler)
        try:
            self._finish(await run_call(self._scope, f"{method.service}/{method.name}", handler, self))
        finally:
            self._finish(errors.STOPPED())  # cancelled because the connection or server is closing

    def _finish(self, error: RpcError | None) -> None:
        if not self.is_open:
            return
        self._close(Code.OK if error is None else error.code)
        try:
            self._send_end(error)
        except Exception:
            abandon(self.link, self.stream_id)

    def _abandon(self) -> None:
        """End the stream after an exception in its output, so that its client cannot miss a message unnoticed."""
        abandon(self.link, self.stream_id)
        self.disconnect()

    def _close(self, code: Code) -> None:
        self.is_open = False
        self.inbox.fail(errors.REQUEST_CANCELED())
        self.entry.counters.ended(code)
        # The callbacks refer to the stream, and the cycle would keep its buffers.
        self._drained_callbacks, self._disconnect_callbacks = [], []

    # --- ServerStream -----------------------------------------------------------------------------------------

    async def receive(self) -> bytes | None:
        message = await self.inbox.receive()
        if message is not None:
            self.entry.counters.received_one(len(message))
        return message

    def respond_immediately(self, respond: Callable[[list[bytes]], int]) -> None:
        received = self.entry.counters.received_many

        def offered(messages: list[bytes]) -> int:
            answered = respond(messages)
            size_bytes = 0
            for position in range(answered):
                size_bytes += len(messages[position])
            received(answered, size_bytes)
            return answered

        self.inbox.at_once = offered

    def send_now(self, message: bytes) -> None:
        if self.is_open:
            self.entry.counters.sent_one(len(message))
            try:
                self._send_message(message)
            except Exception:
                self._abandon()

    def send_frames(self, data: bytes, count: int) -> None:
        for message in unframed(data):
            self.send_now(message)

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        if self.is_open:
            self.entry.counters.sent_one(len(message.head) + len(middle) + len(message.tail))
            try:
                return self._send_shared(message, middle)
            except Exception:
                self._abandon()
        return False

    def send_part(self, part: bytes, left_bytes: int) -> None:
        if self.is_open:
            is_first, self.is_in_message = not self.is_in_message, left_bytes > 0
            self.entry.counters.sent_many(int(is_first), len(part))
            try:
                self._send_part(part, left_bytes, is_first)
            except Exception:
                self._abandon()

    async def send(self, message: bytes) -> None:
        self.send_now(message)
        await self.wait_for_capacity()

    async def wait_for_capacity(self) -> None:
        while self.is_open and self.unsent_bytes > limits.STREAM_UNSENT_BYTES:
            await self._drained.wait()

    @property
    def unsent_bytes(self) -> int:
        return self.link.unsent_bytes(self.stream_id)

    @property
    def queued_bytes(self) -> int:
        return self.link.queued_bytes(self.stream_id)

    def on_drained(self, callback: Callable[[], None]) -> None:
        self._drained_callbacks.append(callback)

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        """Register a function to call when the client leaves. Calls it immediately if the stream has ended."""
        if self.is_open:
            self._disconnect_callbacks.append(callback)
        else:
            callback()

    def hold(self, claim: Claim) -> None:
        self.link.hold(self.stream_id, claim)

    def end(self, error: RpcError | None = None) -> None:
        self._finish(error)
        self._scope.cancel()

    # --- From the sink ----------------------------------------------------------------------------------------

    def drained(self) -> None:
        """Notify the handler that the unsent bytes have fallen below the low-water mark."""
        self._drained.set()
        for callback in self._drained_callbacks:
            callback()

    def disconnect(self) -> None:
        """End the stream and cancel its handler, because the client has left."""
        if not self.is_open:
            return
        callbacks = self._disconnect_callbacks
        self._close(Code.CANCELLED)
        self._scope.cancel()
        for callback in callbacks:
            callback()


class StreamSink:
    """The Sink of a stream's request. It is a separate class because both interfaces have an `on_drained`."""

    __slots__ = ("_stream",)

    def __init__(self, stream: StreamBase) -> None:
        self._stream = stream

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self._stream.inbox.feed(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self._stream.inbox.end()

    def on_drained(self) -> None:
        self._stream.drained()

    def on_reset(self, error_code: int) -> None:
        self._stream.disconnect()
