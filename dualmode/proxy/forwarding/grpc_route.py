"""Does: the route of every gRPC call, known or unknown: forwarded without looking into it and without a task for any.

Most calls are here as a whole with their first read and go by `grpc_whole_call.py`, the others by
`grpc_streamed_call.py`.
"""

from __future__ import annotations

from dualmode.client.connection import UpstreamConnection
from dualmode.errors import Code, RpcError
from dualmode.http.interface import WHOLE_OR_STREAMED, ErrorCode, Pairs, RequestHead
from dualmode.http.routing import Link, Sink
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.grpc_streamed_call import StreamedCall
from dualmode.proxy.forwarding.headers import ForwardedHead
from dualmode.proxy.forwarding.retry_rule import call_reads, may_send_again
from dualmode.rpc.grpc.status import error_only
from dualmode.rpc.timeouts import Deadlines, error_when_late
from dualmode.urls import Url


class GrpcForwardRoute:
    """The route of every gRPC call. Somebody else ticks `deadlines`."""

    body_limit = WHOLE_OR_STREAMED

    def __init__(self, upstreams: Upstreams, deadlines: Deadlines) -> None:
        self._upstreams = upstreams
        self._deadlines = deadlines
        self._scheme = upstreams.scheme

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        forwarded = headers.forwarded_head(head, self._scheme)
        if body:
            return forward_buffered(self._upstreams, self._deadlines, link, stream_id, forwarded, body)
        call = StreamedCall(self._upstreams, self._deadlines, link, stream_id, forwarded)
        call.start()
        return call.from_client

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Never called: bodies are streamed."""


class BufferedCall:
    """One such call, as the member's connection sees it: a ResponseSink."""

    __slots__ = (
        "_attempts",
        "_body",
        "_deadlines",
        "_head",
        "_link",
        "_rest",
        "_stream_id",
        "_upstreams",
        "connection",
        "deadline_seconds",
        "is_over",
        "server_stream",
    )

    def __init__(
        self, upstreams: Upstreams, deadlines: Deadlines, link: Link, stream_id: int, head: ForwardedHead, body: bytes
    ) -> None:
        self._upstreams = upstreams
        self._deadlines = deadlines
        #: 0: the client waits for ever.
        self.deadline_seconds = 0.0
        self._link = link
        self._stream_id = stream_id
        self._head = head
        self._body = body
        self._attempts = 0
        #: Takes over when the answer comes in pieces.
        self._rest: StreamedCall | None = None
        self.connection: UpstreamConnection | None = None
        self.server_stream = 0
        self.is_over = False

    def begin(self) -> None:
        """Opens the stream to a member, now or when there is one."""
        chosen = self._upstreams.for_call(self._head.path)
        if chosen is None:
            self._upstreams.when_ready(self._on_ready)
        elif chosen.can_open_stream:
            self._open(chosen)
        elif (other := self._upstreams.with_room(chosen)) is not None:
            self._open(other)
        else:
            self._upstreams.when_room(chosen, self._resume)

    def _open(self, connection: UpstreamConnection) -> None:
        self.connection = connection
        self._attempts += 1
        self._upstreams.count(self._attempts)
        self.server_stream = connection.open_stream(self._head.fields, self, self._body, True)

    def _resume(self) -> None:
        if not self.is_over:
            self.begin()

    def _on_ready(self, connection: UpstreamConnection | None) -> None:
        if self.is_over:
            return
        if connection is not None:
            self.begin()
        else:
            self._fail(RpcError(Code.UNAVAILABLE, f"no endpoint is available: {self._upstreams.problem}"))

    def cancel(self) -> None:
        """The client is gone."""
        if self._rest is not None:
            self._rest.on_client_reset()
            return
        self._end()
        if self.connection is not None:
            self.connection.reset_stream(self.server_stream, ErrorCode.CANCEL)

    def expire(self) -> None:
        """See timeouts.Parked: the client's time is over, wherever the call is."""
        self.cancel()
        self._fail(error_when_late(self._head.path))

    def drained(self) -> None:
        """The client reads on."""
        if self._rest is not None:
            self._rest.credit_server(0)

    # --- The answer ------------------------------------------------------------------------------------------

    def on_response(self, status: int, fields: Pairs, data: bytes, trailers: Pairs) -> None:
        """See ResponseSink: the hot path."""
        self.is_over = True
        if self.deadline_seconds:
            self._deadlines.forget(self)
        self._link.respond(
            self._stream_id, headers.grpc_response(status, fields), data, headers.grpc_trailers(trailers)
        )

    def on_head(self, status: int, fields: Pairs) -> None:
        """See ResponseSink. From here on it is a call like others."""
        self._streamed().on_server_head(status, fields)

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self._streamed().on_server_data(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self._streamed().on_server_end(trailers)

    def on_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
        if self._rest is not None:
            self._rest.on_server_reset(error_code, may_have_left, reason)
            return
        self.connection = None
        if may_send_again(reads=call_reads(self._head.path), attempts=self._attempts, may_have_left=may_have_left):
            self.begin()
        elif reason:
            self._fail(RpcError(Code.UNAVAILABLE, f"the endpoint was lost: {reason}"))
        else:
            self._end()
            self._link.reset_stream(self._stream_id, error_code)

    def on_drained(self) -> None:
        """See ResponseSink. Nothing is credited to the client: its request was gathered."""

    def _streamed(self) -> StreamedCall:
        rest = self._rest
        if rest is None:
            assert self.connection is not None, "a response implies a connection"
            rest = self._rest = StreamedCall(self._upstreams, self._deadlines, self._link, self._stream_id, self._head)
            rest.adopt(self.connection, self.server_stream)
            self._deadlines.replace(self, rest)
        return rest

    def _end(self) -> None:
        self.is_over = True
        if self.deadline_seconds:
            self._deadlines.forget(self)

    def _fail(self, error: RpcError) -> None:
        self._end()
        self._link.respond(self._stream_id, error_only(error), b"")


class BufferedCallClient:
    """The call as the client's connection sees it: a routing.Sink, which hears of the end and of room only."""

    __slots__ = ("_call",)

    def __init__(self, call: BufferedCall) -> None:
        self._call = call

    @property
    def endpoint(self) -> Url | None:
        """Where the call was sent, for the access log."""
        connection = self._call.connection
        return None if connection is None else connection.target

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """See routing.Sink. Never called: all of it was here."""

    def on_end(self, trailers: Pairs) -> None:
        """See routing.Sink. Never called."""

    def on_reset(self, error_code: int) -> None:
        self._call.cancel()

    def on_drained(self) -> None:
        self._call.drained()


def forward_buffered(
    upstreams: Upstreams, deadlines: Deadlines, link: Link, stream_id: int, head: ForwardedHead, body: bytes
) -> Sink | None:
    """Sends it on; None when it is answered already."""
    call = BufferedCall(upstreams, deadlines, link, stream_id, head, body)
    timeout_seconds = head.timeout_seconds
    if timeout_seconds is not None:
        deadlines.park(call, timeout_seconds)
    call.begin()
    return None if call.is_over else BufferedCallClient(call)
