"""The streaming of one forwarded HTTP request and its response, or of a WebSocket in both directions."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncIterator
from typing import Any, Final

import httpcore
import httpx
import trio

from dualmode import limits
from dualmode.edge.mux import plain
from dualmode.errors import Code, RpcError, reason_of
from dualmode.http.h1.connection import HEADER_TIMEOUT_SECONDS
from dualmode.http.interface import ErrorCode, Fields, Pairs, RequestHead
from dualmode.http.routing import Link
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.retry_rule import request_reads
from dualmode.proxy.limits import RETAINED_BYTES, UNSENT_BYTES
from dualmode.rpc.gateway.responses import error_body
from dualmode.rpc.gateway.websocket_handshake import wants_websocket
from dualmode.runtime import log
from dualmode.runtime.memory_budget import (
    SMALL_RESPONSE_BYTES,
)
from dualmode.runtime.waking import Signal
from dualmode.status.responses import HttpResponse
from dualmode.urls import Url

_log = log.get("proxy")
SWITCHED: Final = 101
_BODILESS: Final = (204, 304)
#: The largest JSON request of a member with the default limits.
_GATHERED_BYTES: Final = RETAINED_BYTES * limits.JSON_SIZE_FACTOR
_BROKEN: Final = (httpx.TransportError, httpx.StreamError, httpcore.NetworkError, httpcore.TimeoutException)


class ForwardedExchange:
    """One forwarded HTTP request. It is the `Sink` of the request body and writes the response."""

    def __init__(self, link: Link, stream_id: int, head: RequestHead) -> None:
        self.link = link
        self.stream_id = stream_id
        self.head = head
        #: The endpoint of the latest attempt, for the access log.
        self.endpoint: Url | None = None
        self.scope = trio.CancelScope()
        #: Whether the request asks for an upgrade to a WebSocket.
        self.is_websocket = wants_websocket(head)
        #: The body sent so far, kept for a retry; None once a retry is impossible.
        self._sent: bytearray | None = bytearray()
        self._is_started = False
        #: The body that has yet to be sent. One buffer costs the same however small the client's chunks are.
        self._unsent = bytearray()
        self._unacknowledged_bytes = 0
        self._is_ended = False
        #: When the write of the body's current chunk began; infinite between writes.
        self.writing_since = math.inf
        self._changed = Signal()

    # --- The request body -------------------------------------------------------------------------------------

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self._unsent += data
        self._unacknowledged_bytes += flow_bytes
        self._changed.set()

    def on_end(self, trailers: Pairs) -> None:
        """Note the end of the request body. WebSocket frames continue after the end of the handshake request."""
        self._is_ended = not self.is_websocket
        self._changed.set()

    def on_reset(self, error_code: int) -> None:
        """Cancel the request, because the client has left."""
        self.scope.cancel()

    def on_drained(self) -> None:
        self._changed.set()

    @property
    def has_body(self) -> bool:
        """Whether the request has a body or may still get one. A request without a body ends together with its head."""
        return not self._is_ended or bool(self._unsent or self._sent)

    def is_awaited(self) -> bool:
        """Return whether the client appears to be still waiting for the response."""
        return self.link.is_awaited(self.stream_id)

    @property
    def reads(self) -> bool:
        """Whether the request is read-only."""
        return request_reads(self.head.method, self.head.path)

    @property
    def is_health_check(self) -> bool:
        """Whether this is a request for /health."""
        return plain(self.head.path.partition(b"?")[0]) == b"/health"

    @property
    def is_whole(self) -> bool:
        """Whether the request can still be resent: its body is retained and no response has begun."""
        return self._sent is not None

    async def gather_body(self) -> bool:
        """Wait until a body of ordinary size is complete. Return False if its client has stopped sending.

        A member reserves memory for a whole body at its first bytes. It could otherwise give all of that to bodies that
        wait for the proxy's memory, while those that hold the proxy's memory wait for the member's.
        """
        while not self._is_ended and len(self._unsent) < _GATHERED_BYTES:
            if flow_bytes := self._unacknowledged_bytes:
                self._unacknowledged_bytes = 0
                self.link.acknowledge(self.stream_id, flow_bytes)
                continue
            was_held_back = self._waits_for_memory
            with trio.move_on_after(HEADER_TIMEOUT_SECONDS) as silence:
                await self._changed.wait()
            if silence.cancelled_caught and not (was_held_back or self._waits_for_memory):
                return False
        return True

    @property
    def _waits_for_memory(self) -> bool:
        account = self.link.peer.account
        return account is not None and bool(account.requests.waiting or account.arrivals.waiting)

    async def body(self) -> AsyncIterator[bytes]:
        """Yield the request body from its beginning, returning credit to the client as the member accepts it."""
        if self._sent:
            self.writing_since = trio.current_time()
            yield bytes(self._sent)
        while True:
            while self._unsent or self._unacknowledged_bytes:
                data = bytes(self._unsent[: limits.RECEIVE_BYTES])
                del self._unsent[: len(data)]
                if data:
                    self._keep(data)
                    self.writing_since = trio.current_time()
                    yield data
                flow_bytes = max(self._unacknowledged_bytes - len(self._unsent), 0)
                self._unacknowledged_bytes -= flow_bytes
                self.link.acknowledge(self.stream_id, flow_bytes)
            self.writing_since = math.inf
            if self._is_ended:
                return
            await self._changed.wait()

    def _keep(self, data: bytes) -> None:
        if self._sent is not None:
            self._sent += data
            if len(self._sent) > RETAINED_BYTES or self.is_websocket:
                self._sent = None

    # --- The response -----------------------------------------------------------------------------------------

    async def relay_response(self, response: httpx.Response) -> None:
        """Stream the member's response to the client, as fast as the client reads it.

        A client that knows the length may disconnect at the last byte. That byte is therefore sent together with the
        end of the stream, or the call would be logged as cancelled.
        """
        try:
            fields = tuple((name.lower(), value) for name, value in response.headers.raw)
            head = headers.http_response(response.status_code, fields)
            length_bytes = int(response.headers.get("content-length", -1))
            if length_bytes == 0 or self.head.method == b"HEAD" or response.status_code in _BODILESS:
                await response.aread()  # Only a connection that was read to its end is used again.
                self._start(head)
                self.link.end_stream(self.stream_id)
                return
            self._start(head)
            last = b""
            async for data in response.aiter_raw():
                if response.num_bytes_downloaded == length_bytes:
                    last = data
                else:
                    await self._relay(data)
            if last:
                await self._send(last)
            self.link.end_stream(self.stream_id)
        except (httpx.TransportError, httpx.StreamError) as error:
            _log.warning(
                "an endpoint closed the connection in the middle of a response",
                endpoint=str(self.endpoint),
                error=reason_of(error),
            )
            self.link.reset_stream(self.stream_id, ErrorCode.INTERNAL_ERROR)
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(limits.LINGER_SECONDS):
                await response.aclose()

    async def _relay(self, data: bytes) -> None:
        """Send a chunk, and wait while the client has too much left to read."""
        await self._send(data)
        while self.link.unsent_bytes(self.stream_id) > UNSENT_BYTES:
            await self._changed.wait()

    async def _send(self, data: bytes) -> None:
        """Send a chunk once there is memory for it."""
        account = self.link.peer.account
        if account is None or len(data) < SMALL_RESPONSE_BYTES:
            self.link.send_data(self.stream_id, data)
        else:
            claim = account.responses.claim(len(data), self._changed.set)
            self.link.hold(self.stream_id, claim)
            while claim.is_waiting:
                await self._changed.wait()
            self.link.send_data(self.stream_id, data)
            claim.release()

    async def tunnel(self, response: httpx.Response, write_timeout_seconds: float | None) -> None:
        """Relay an accepted WebSocket in both directions until either side closes it."""
        stream: Any = response.extensions["network_stream"]
        fields = tuple((name.lower(), value) for name, value in response.headers.raw)
        self._start(headers.upgrade_response(fields))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._pass_frames, stream, write_timeout_seconds)
                while data := await stream.read(limits.RECEIVE_BYTES):
                    await self._relay(data)
                nursery.cancel_scope.cancel()
        except* _BROKEN as group:
            _log.debug("a forwarded WebSocket connection failed", error=str(group.exceptions[0]))
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(limits.LINGER_SECONDS):
                await response.aclose()
            self.link.end_stream(self.stream_id)

    async def _pass_frames(self, stream: Any, write_timeout_seconds: float | None) -> None:
        async for data in self.body():
            await stream.write(data, write_timeout_seconds)

    def respond(self, response: HttpResponse) -> None:
        """Send a response that the proxy produced itself."""
        self.link.respond(self.stream_id, response.head, response.body)

    def refuse(self, status: int, message: str, code: Code = Code.UNAVAILABLE) -> None:
        """Respond with an error in the JSON gateway's format, or reset the stream if a response has begun."""
        if self._is_started:
            self.link.reset_stream(self.stream_id, ErrorCode.INTERNAL_ERROR)
            return
        body = error_body(RpcError(code, message))
        if self.is_health_check:  # health checkers look only for the `health` field
            body = b'{"health":"false","reason":%b,%b' % (json.dumps(message).encode(), body[1:])
        head = Fields(
            (b":status", b"%d" % status),
            (b"content-type", b"application/json"),
            (b"content-length", b"%d" % len(body)),
        )
        self.link.respond(self.stream_id, head, b"" if self.head.method == b"HEAD" else body)

    def _start(self, head: Fields) -> None:
        self._is_started = True
        self._sent = None
        self.link.start_response(self.stream_id, head)
