"""The pipeline stage that fails requests whose response has not begun in time (`--proxy-read-timeout`).

It applies to gRPC, JSON and other HTTP requests. The timer starts when the request is complete, so a stream on which
the client may still send never times out.
"""

from __future__ import annotations

import trio

from dualmode import limits
from dualmode.edge.mux import is_grpc
from dualmode.errors import Code, RpcError
from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, ErrorCode, Fields, Pairs, RequestHead
from dualmode.http.routing import Link, LinkAround, PeerIdentity, Route, RouteAround, Sink
from dualmode.proxy.forwarding.refusals import refuse
from dualmode.proxy.observability.containment import contained
from dualmode.rpc.timeouts import error_when_late


class ReadTimeouts:
    """An `edge.mux.Guard` that limits the wait for a response. `run` must be running."""

    def __init__(self, timeout_seconds: float) -> None:
        self.timeout_seconds = timeout_seconds
        #: The deadline of each request that is waiting for its response, earliest first.
        self.waiting: dict[ReadTimeoutCall, float] = {}

    def __call__(self, head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        return _ReadTimeoutRoute(route, self)

    async def run(self) -> None:
        """Expire overdue requests until cancelled."""
        while True:
            await trio.sleep(min(self.timeout_seconds / 4, limits.TICK_SECONDS))
            now = trio.current_time()
            for call in [call for call, due in self.waiting.items() if due <= now]:
                with contained():
                    call.expire()


class _ReadTimeoutRoute(RouteAround):
    """A route that applies the read timeout to another route."""

    def __init__(self, route: Route, timeouts: ReadTimeouts) -> None:
        super().__init__(route)
        self._timeouts = timeouts

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        call = ReadTimeoutCall(link, stream_id, head, self._timeouts)
        if bool(body) if self.body_limit == WHOLE_OR_STREAMED else self.body_limit != STREAMED:
            call.start_timer()
        call.sink = self.inner.serve(call, stream_id, head, body)
        return None if call.sink is None and call.has_response else call


class ReadTimeoutCall(LinkAround):
    """One request with a read timeout. It is the `Link` of the inner route and the `Sink` of the connection."""

    def __init__(self, link: Link, stream_id: int, head: RequestHead, timeouts: ReadTimeouts) -> None:
        super().__init__(link)
        self._stream_id = stream_id
        self._head = head
        self._timeouts = timeouts
        self.sink: Sink | None = None
        self.has_response = self._is_expired = False

    @property
    def endpoint(self) -> object:
        """The endpoint that the request was sent to, for the access log."""
        return getattr(self.sink, "endpoint", None)

    def start_timer(self) -> None:
        """Start the timeout, because the request is complete."""
        if not self.has_response:
            self._timeouts.waiting[self] = trio.current_time() + self._timeouts.timeout_seconds

    def expire(self) -> None:
        """Cancel the upstream request and send the client a timeout error."""
        self._mark_responded()
        self._is_expired = True
        if self.sink is not None:
            self.sink.on_reset(ErrorCode.CANCEL)
        text = f"dualmode: the endpoint did not respond within {self._timeouts.timeout_seconds:g} s"
        code = error_when_late(self._head.path).code if is_grpc(self._head) else Code.DEADLINE_EXCEEDED
        refuse(self._link, self._stream_id, self._head, RpcError(code, text))

    def _mark_responded(self) -> None:
        self.has_response = True
        self._timeouts.waiting.pop(self, None)

    # --- As the inner route's Link ----------------------------------------------------------------------------

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self._mark_responded()
        if not self._is_expired:
            self._link.respond(stream_id, head, body, trailers)

    def start_response(self, stream_id: int, head: Fields) -> None:
        self._mark_responded()
        if not self._is_expired:
            self._link.start_response(stream_id, head)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        if not self._is_expired:
            self._link.send_data(stream_id, data, end)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        if not self._is_expired:
            self._link.end_stream(stream_id, trailers)

    def attach(self, stream_id: int, sink: Sink) -> None:
        """Replace the inner sink, while this object stays the connection's sink."""
        self.sink = sink
        self._link.attach(stream_id, self)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self._mark_responded()
        if not self._is_expired:
            self._link.reset_stream(stream_id, error_code)

    # --- As the connection's Sink -----------------------------------------------------------------------------

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        if self.sink is not None and not self._is_expired:
            self.sink.on_data(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self.start_timer()
        if self.sink is not None:
            self.sink.on_end(trailers)

    def on_reset(self, error_code: int) -> None:
        self._mark_responded()
        if self.sink is not None and not self._is_expired:
            self.sink.on_reset(error_code)

    def on_drained(self) -> None:
        if self.sink is not None and not self._is_expired:
            self.sink.on_drained()
