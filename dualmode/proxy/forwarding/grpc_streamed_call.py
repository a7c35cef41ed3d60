"""Does: one forwarded gRPC call in pieces: two streams tied together, one of a client, one to a member.

Heads, bytes and trailers pass as they come, a reset of one ends the other. Credit (flow control) passes too: bytes are
acknowledged to their sender when the other side has taken them, so a slow reader holds its own sender back and nobody
else, and a call holds a bounded amount.

While no answer has begun, the request is kept: if the member is lost, it goes to another one, but only a request that
provably never arrived or one that only reads (`retry_rule.py`). The client's deadline counts for all of it together.
"""

from __future__ import annotations

from dualmode import limits
from dualmode.client.connection import UpstreamConnection
from dualmode.errors import Code, RpcError
from dualmode.http.interface import ErrorCode, Fields, Pairs
from dualmode.http.routing import Link
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.headers import ForwardedHead
from dualmode.proxy.forwarding.retry_rule import call_reads, may_send_again
from dualmode.rpc.grpc.status import error_only, error_trailers
from dualmode.rpc.timeouts import Deadlines, error_when_late
from dualmode.urls import Url


class StreamedCall:
    """One forwarded call: what both halves share, and how it ends."""

    __slots__ = (
        "_body",
        "_chosen",
        "_deadlines",
        "_has_responded",
        "_head",
        "_is_client_done",
        "_is_finished",
        "_request",
        "_unacknowledged_client_bytes",
        "_unacknowledged_server_bytes",
        "_upstreams",
        "connection",
        "deadline_seconds",
        "from_client",
        "from_server",
        "head",
        "link",
        "server_stream",
        "stream_id",
    )

    def __init__(
        self, upstreams: Upstreams, deadlines: Deadlines, link: Link, stream_id: int, head: ForwardedHead
    ) -> None:
        self._upstreams = upstreams
        self._deadlines = deadlines
        #: 0: the client waits for ever.
        self.deadline_seconds = 0.0
        self.link = link
        self.stream_id = stream_id
        self.head = head
        self.from_client = ClientSide(self)
        self.from_server = MemberSide(self)
        #: Where it is to go.
        self._chosen: UpstreamConnection | None = None
        #: The member's side; None while the call waits for a connection.
        self.connection: UpstreamConnection | None = None
        self.server_stream = 0
        self._request = RetainedRequest(head.path)
        self._is_client_done = False
        self._has_responded = False
        self._is_finished = False
        #: Of the answer: what the read under way has brought. Mostly that is all of it, and leaves in one piece.
        self._head: Fields | None = None
        self._body: list[bytes] = []
        #: Not acknowledged yet, because the other side has not taken it.
        self._unacknowledged_client_bytes = 0
        self._unacknowledged_server_bytes = 0

    def adopt(self, connection: UpstreamConnection, server_stream: int) -> None:
        """Takes over a call whose request has gone there as a whole, before anything of its answer."""
        self.connection = connection
        self.server_stream = server_stream
        self._request.drop()
        self._is_client_done = True

    # --- To the member ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """The head has come. From here on the client's time runs."""
        timeout_seconds = self.head.timeout_seconds
        if timeout_seconds is not None:
            self._deadlines.park(self, timeout_seconds)
        self.begin()

    def begin(self) -> None:
        """Opens the stream to a member when this read is handled (then a unary request is here as a whole), or when
        there is a member."""
        chosen = self._chosen = self._upstreams.for_call(self.head.path)
        if chosen is None:
            self._upstreams.when_ready(self._on_ready)
        else:
            chosen.at_flush(self._try_to_open)

    def _try_to_open(self) -> None:
        chosen = self._chosen
        assert chosen is not None, "a connection was chosen"
        if self._is_finished:
            return
        if chosen.can_open_stream:
            self._open(chosen)
        elif chosen.is_open:
            other = self._upstreams.with_room(chosen)
            if other is not None:
                self._open(other)
            else:
                self._upstreams.when_room(chosen, self.begin)
        else:
            self.begin()

    def _on_ready(self, connection: UpstreamConnection | None) -> None:
        if connection is not None:
            self.begin()
        elif not self._is_finished:
            self._fail(RpcError(Code.UNAVAILABLE, f"no endpoint is available: {self._upstreams.problem}"))

    def _open(self, connection: UpstreamConnection) -> None:
        self.connection = connection
        body = self._request.take()
        self._upstreams.count(self._request.attempts)
        head = self.head.fields
        self.server_stream = connection.open_stream(head, self.from_server, body, self._is_client_done)
        if self._unacknowledged_client_bytes:
            self.credit_client(0)

    def on_client_data(self, data: bytes, flow_bytes: int) -> None:
        """Body bytes of the request."""
        self._request.add(data)
        if self.connection is None:
            self._unacknowledged_client_bytes += flow_bytes  # the client's window bounds what is kept here
            return
        self.connection.send_data(self.server_stream, data)
        self.credit_client(flow_bytes)

    def on_client_end(self) -> None:
        """The client has half-closed."""
        self._is_client_done = True
        if self.connection is not None:
            self.connection.end_stream(self.server_stream)

    def on_client_reset(self) -> None:
        """The client has given up, or is gone."""
        self._end()
        if self.connection is not None:
            self.connection.reset_stream(self.server_stream, ErrorCode.CANCEL)

    def credit_client(self, flow_bytes: int) -> None:
        """The client may send on, unless the member does not take what is here."""
        self._unacknowledged_client_bytes += flow_bytes
        connection = self.connection
        if connection is None or connection.unsent_bytes(self.server_stream) > limits.PROXY_UNSENT_BYTES:
            return
        self.link.acknowledge(self.stream_id, self._unacknowledged_client_bytes)
        self._unacknowledged_client_bytes = 0

    # --- To the client ---------------------------------------------------------------------------------------

    def on_server_head(self, status: int, fields: Pairs) -> None:
        """The answer begins."""
        assert self.connection is not None, "a response implies a connection"
        self._request.drop()
        self._has_responded = True
        self._head = headers.grpc_response(status, fields)
        self.connection.after_read(self._pass_on)

    def on_server_response(self, status: int, fields: Pairs, data: bytes, trailers: Pairs) -> None:
        """All of it at once."""
        self._end()
        self.link.respond(self.stream_id, headers.grpc_response(status, fields), data, headers.grpc_trailers(trailers))

    def on_server_data(self, data: bytes, flow_bytes: int) -> None:
        """Body bytes of the answer."""
        if self._head is not None:
            self._body.append(data)
            self._unacknowledged_server_bytes += flow_bytes
        else:
            self.link.send_data(self.stream_id, data)
            self.credit_server(flow_bytes)

    def _pass_on(self) -> None:
        """The read is over and the answer is not: what is here goes on its way."""
        head, self._head = self._head, None
        if head is None or self._is_finished:
            return
        self.link.start_response(self.stream_id, head)
        if self._body:
            self.link.send_data(self.stream_id, b"".join(self._body))
            self._body.clear()
            self.credit_server(0)

    def on_server_end(self, trailers: Pairs) -> None:
        """The member has said all."""
        self._end()
        end = headers.grpc_trailers(trailers)
        if self._head is not None:
            self.link.respond(self.stream_id, self._head, b"".join(self._body), end)
        else:
            self.link.end_stream(self.stream_id, end)

    def on_server_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
        """The member's stream is gone, or the member (`reason`)."""
        self._pass_on()
        self.connection = None
        if self._request.may_retry(may_have_left):
            self.begin()
        elif reason:
            self._fail(RpcError(Code.UNAVAILABLE, f"the endpoint was lost: {reason}"))
        else:
            self._end()
            self.link.reset_stream(self.stream_id, error_code)

    def credit_server(self, flow_bytes: int) -> None:
        """The member may send on, unless the client does not take what is here."""
        self._unacknowledged_server_bytes += flow_bytes
        connection = self.connection
        if connection is None or self.link.unsent_bytes(self.stream_id) > limits.PROXY_UNSENT_BYTES:
            return
        connection.acknowledge(self.server_stream, self._unacknowledged_server_bytes)
        self._unacknowledged_server_bytes = 0

    # --- The end ---------------------------------------------------------------------------------------------

    def expire(self) -> None:
        """See timeouts.Parked: the client's time is over, wherever the call is."""
        self.on_client_reset()
        self._fail(error_when_late(self.head.path))

    def _fail(self, error: RpcError) -> None:
        """Ends the call with a status of ours."""
        self._end()
        if self._has_responded:
            self.link.end_stream(self.stream_id, error_trailers(error))
        else:
            self.link.respond(self.stream_id, error_only(error), b"")

    def _end(self) -> None:
        self._is_finished = True
        if self.deadline_seconds:
            self._deadlines.forget(self)


class ClientSide:
    """The call as the client's connection sees it: a routing.Sink."""

    __slots__ = ("_call",)

    def __init__(self, call: StreamedCall) -> None:
        self._call = call

    @property
    def endpoint(self) -> Url | None:
        """Where the call is, or was answered, for the access log."""
        connection = self._call.connection
        return connection.target if connection is not None else None

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self._call.on_client_data(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        """See routing.Sink. gRPC knows no trailers of requests."""
        self._call.on_client_end()

    def on_reset(self, error_code: int) -> None:
        self._call.on_client_reset()

    def on_drained(self) -> None:
        self._call.credit_server(0)


class MemberSide:
    """The call as the member's connection sees it: a ResponseSink."""

    __slots__ = ("_call",)

    def __init__(self, call: StreamedCall) -> None:
        self._call = call

    def on_head(self, status: int, fields: Pairs) -> None:
        self._call.on_server_head(status, fields)

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self._call.on_server_data(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self._call.on_server_end(trailers)

    def on_response(self, status: int, fields: Pairs, data: bytes, trailers: Pairs) -> None:
        self._call.on_server_response(status, fields, data, trailers)

    def on_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
        self._call.on_server_reset(error_code, may_have_left, reason)

    def on_drained(self) -> None:
        self._call.credit_client(0)


class RetainedRequest:
    """Of one call whose request comes in pieces."""

    __slots__ = ("_chunks", "_path", "_size_bytes", "attempts")

    def __init__(self, path: bytes) -> None:
        self._path = path
        #: None when it is not to be sent any more.
        self._chunks: list[bytes] | None = []
        self._size_bytes = 0
        #: How many members it was sent to.
        self.attempts = 0

    def add(self, data: bytes) -> None:
        """What has come from the client. Before it was sent anywhere the client's window bounds what is here."""
        if self._chunks is None:
            return
        self._chunks.append(data)
        self._size_bytes += len(data)
        if self._size_bytes > limits.PROXY_RETAINED_BYTES and self.attempts:
            self._chunks = None

    def drop(self) -> None:
        """It has arrived."""
        self._chunks = None

    def take(self) -> bytes:
        """All that is here, to be sent now."""
        assert self._chunks is not None, "only a retained request is sent"
        self.attempts += 1
        return b"".join(self._chunks)

    def may_retry(self, may_have_left: bool) -> bool:
        """Whether another member may get it, now that one was lost."""
        return self._chunks is not None and may_send_again(
            reads=call_reads(self._path), attempts=self.attempts, may_have_left=may_have_left
        )
