"""The outermost pipeline stage, which reports every finished request to the access log and the metrics.

It wraps the link of each call and records what is sent through it, whichever route serves the call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from typing import Any, Final

from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.http.routing import Link, LinkAround, PeerIdentity, Route, RouteAround, Sink

#: The ways in which a call can end without a complete response.
CLIENT_LEFT = "the client gave up or went away"
RESET = "reset by the proxy"
INTERNAL_ERROR = "internal error in the proxy"

#: Called once for each finished call.
Observer = Callable[["ObservedCall"], None]


class EndpointHolder:
    """The endpoint of a call that is forwarded by a task and therefore has no sink that could report it."""

    __slots__ = ("endpoint",)

    def __init__(self) -> None:
        self.endpoint: object = None


#: The holder for the call whose task is running; None if calls are not observed.
_CURRENT_ENDPOINT: Final[ContextVar[EndpointHolder | None]] = ContextVar("endpoint", default=None)


def note_endpoint(endpoint: object) -> None:
    """Record the endpoint to which the running task has forwarded its call, or None if that endpoint was lost."""
    holder = _CURRENT_ENDPOINT.get()
    if holder is not None:
        holder.endpoint = endpoint


class CallObservers:
    """An `edge.mux.Guard` that reports finished calls to `observers`. `now` returns the time in seconds."""

    def __init__(self, now: Callable[[], float], observers: Sequence[Observer]) -> None:
        self._now = now
        self._observers = observers

    def __call__(self, head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        return _ObservedRoute(route, self._now, self._observers)


class _ObservedRoute(RouteAround):
    """A route that observes the calls of another route."""

    def __init__(self, route: Route, now: Callable[[], float], observers: Sequence[Observer]) -> None:
        super().__init__(route)
        self._now = now
        self._observers = observers

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        call = ObservedCall(link, head, self._now, self._observers, len(body))
        try:
            call.sink = self.inner.serve(call, stream_id, head, body)
        except Exception:
            call.finish(INTERNAL_ERROR)
            raise
        return None if call.is_over else call

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        call = ObservedCall(link, head, self._now, self._observers, len(start))
        self.inner.refuse_body(call, stream_id, head, start)


class ObservedCall(LinkAround):
    """The record of one call. It is the `Link` of the inner route and the `Sink` of the connection."""

    def __init__(
        self,
        link: Link,
        head: RequestHead,
        now: Callable[[], float],
        observers: Sequence[Observer],
        received_bytes: int,
    ) -> None:
        super().__init__(link)
        self.head = head
        self._now = now
        self._observers = observers
        self._begun = now()
        self.received_bytes = received_bytes
        self.sent_bytes = 0
        self.http_status = b""
        self.grpc_status = b""
        #: How the call ended if it got no complete response; otherwise empty.
        self.problem = ""
        self.duration_seconds = 0.0
        self.sink: Sink | None = None
        self._holder = EndpointHolder()
        self.is_over = False

    @property
    def endpoint(self) -> str:
        """The endpoint that the call was forwarded to, or an empty string if the proxy served it itself."""
        return str(getattr(self.sink, "endpoint", None) or self._holder.endpoint or "")

    def finish(self, problem: str = "") -> None:
        """Notify the observers, only once. `problem` says how the call ended if it got no complete response."""
        if self.is_over:
            return
        self.is_over = True
        self.problem = problem
        self.duration_seconds = self._now() - self._begun
        for observe in self._observers:
            observe(self)

    def _note(self, fields: Fields | None) -> None:
        if fields is not None:
            self.http_status = fields.get(b":status") or self.http_status
            self.grpc_status = fields.get(b"grpc-status") or self.grpc_status

    # --- As the inner route's Link ----------------------------------------------------------------------------

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self._link.respond(stream_id, head, body, trailers)
        self._note(head)
        self._note(trailers)
        self.sent_bytes += len(body)
        self.finish()

    def start_response(self, stream_id: int, head: Fields) -> None:
        self._link.start_response(stream_id, head)
        self._note(head)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self._link.send_data(stream_id, data, end)
        self.sent_bytes += len(data)
        if end:
            self.finish()

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        self._link.end_stream(stream_id, trailers)
        self._note(trailers)
        self.finish()

    def attach(self, stream_id: int, sink: Sink) -> None:
        """Replace the inner sink, while this object stays the connection's sink."""
        self.sink = sink
        self._link.attach(stream_id, self)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self._link.reset_stream(stream_id, error_code)
        self.finish(RESET)

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Start a task in which `note_endpoint` applies to this call."""

        async def run() -> None:
            _CURRENT_ENDPOINT.set(self._holder)
            await function(*args)

        self._link.spawn(run)

    # --- As the connection's Sink -----------------------------------------------------------------------------

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self.received_bytes += len(data)
        assert self.sink is not None, "a streaming route returns a sink"
        self.sink.on_data(data, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        if self.sink is not None:
            self.sink.on_end(trailers)

    def on_reset(self, error_code: int) -> None:
        if self.sink is not None:
            self.sink.on_reset(error_code)
        self.finish(CLIENT_LEFT)

    def on_drained(self) -> None:
        if self.sink is not None:
            self.sink.on_drained()
