"""The interfaces between a connection and the code that serves its requests: Link, Route and Sink.

The edge drives connections and implements `Link`. The rpc, status and proxy packages implement `Route` and `Sink`. A
route responds inline (the hot path, without a task), keeps the call and responds later, or starts a task with
`Link.spawn`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import field
from typing import Any, Protocol

from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.runtime.frozen import frozen
from dualmode.runtime.memory_budget import Account, Claim
from dualmode.runtime.waking import Signal


class Preparations:
    """The round trips that a connection's watch requests need before they can take effect, such as token checks.

    The calls behind those requests wait for them briefly (see `edge/call_order.py`).
    """

    __slots__ = ("_ended", "count")

    def __init__(self) -> None:
        self.count = 0
        self._ended = Signal()

    def begin(self) -> None:
        """Count a preparation until `end` is called."""
        self.count += 1

    def end(self) -> None:
        """Undo one `begin`."""
        self.count -= 1
        self._ended.set()

    async def wait(self) -> None:
        """Wait until none is left."""
        while self.count:
            await self._ended.wait()


@frozen
class PeerIdentity:
    """The client of a connection: its address, whether it uses TLS, and the CN of its verified certificate."""

    address: str
    is_tls: bool
    common_name: str | None = None
    #: The memory that the connection holds. It is None for callers that are not charged, such as other members.
    account: Account | None = field(default=None, compare=False, repr=False)
    preparations: Preparations = field(default_factory=Preparations, compare=False, repr=False)


class Sink(Protocol):
    """The receiver of a stream's events. The connection calls it on the event loop, so it must not block."""

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """Receive body bytes. Call `Link.acknowledge` once they have been consumed."""

    def on_end(self, trailers: Pairs) -> None:
        """Handle the end of the request body."""

    def on_reset(self, error_code: int) -> None:
        """Handle the loss of the stream or the connection. This is the last call."""

    def on_drained(self) -> None:
        """Handle the stream's unsent bytes falling below the low-water mark."""


class Link(Protocol):
    """A connection as routes see it. Sending on a stream that no longer exists has no effect.

    Output from `Route.serve` or a `Sink` method is written after the whole read has been handled. Output from elsewhere
    is written at the next `Flusher.flush`, at the latest when the event-loop iteration ends.
    """

    peer: PeerIdentity

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None: ...

    def start_response(self, stream_id: int, head: Fields) -> None: ...

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None: ...

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None: ...

    def reset_stream(self, stream_id: int, error_code: int) -> None: ...

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None: ...

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the bytes that the client has yet to read on a stream."""

    def queued_bytes(self, stream_id: int) -> int:
        """Return the output that is held for this stream alone. Its sink's `on_drained` is called when none is left."""

    def attach(self, stream_id: int, sink: Sink) -> None:
        """Make `sink` the receiver of a stream's events, for a response that starts after `Route.serve` has returned.

        It replaces any earlier sink. If the stream no longer exists, its `on_reset` is called immediately.
        """

    def hold(self, stream_id: int, claim: Claim) -> None:
        """Make a stream the owner of a claim on the memory budget, which then ends with the stream at the latest.

        While a stream has a granted claim on `responses`, its output is never refused, so the caller must pace it.
        """

    def is_awaited(self, stream_id: int) -> bool:
        """Return whether the client still appears to be waiting for the response."""

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Start a task that is cancelled when the connection closes. An exception in it resets only its stream."""


class Route(Protocol):
    """The handler of the requests for one path or method."""

    #: The largest body to buffer, in bytes, or `STREAMED` to receive it in chunks.
    body_limit: int

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        """Respond to a request, or take charge of responding later.

        For a streamed body, this is called with b"" as soon as the head has arrived, and returns the Sink for the body.
        A Sink returned for a buffered request receives only `on_reset` and `on_drained`.
        """

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Respond to a request whose body exceeded `body_limit`. `start` is as in `BodyTooLarge`."""


class BodylessRoute(Route):
    """A base for routes that ignore or stream the request body, and so have no reason to refuse a large one."""

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Serve the request without its body."""
        self.serve(link, stream_id, head, b"")


class RouteAround:
    """A Route that delegates to `inner`. Every wrapper is one, so that `innermost` finds the route that was matched."""

    def __init__(self, inner: Route) -> None:
        self.inner = inner
        self.body_limit = inner.body_limit

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        return self.inner.serve(link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.inner.refuse_body(link, stream_id, head, start)


def innermost(route: Route) -> Route:
    """Return `route` without its wrappers."""
    while isinstance(route, RouteAround):
        route = route.inner
    return route


class Mux(Protocol):
    """A router that finds a route for every request, if only one that responds with 404.

    The result is cached per connection, so it must depend only on the peer and the head, and not on `grpc-timeout`.
    """

    def resolve(self, head: RequestHead, peer: PeerIdentity) -> Route: ...


class LinkAround:
    """A Link that delegates to another one. Subclasses override the methods that they observe or change."""

    __slots__ = ("_link", "peer")

    def __init__(self, link: Link) -> None:
        self._link = link
        self.peer = link.peer

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self._link.respond(stream_id, head, body, trailers)

    def start_response(self, stream_id: int, head: Fields) -> None:
        self._link.start_response(stream_id, head)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self._link.send_data(stream_id, data, end)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        self._link.end_stream(stream_id, trailers)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self._link.reset_stream(stream_id, error_code)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self._link.acknowledge(stream_id, flow_bytes)

    def unsent_bytes(self, stream_id: int) -> int:
        return self._link.unsent_bytes(stream_id)

    def queued_bytes(self, stream_id: int) -> int:
        return self._link.queued_bytes(stream_id)

    def attach(self, stream_id: int, sink: Sink) -> None:
        self._link.attach(stream_id, sink)

    def hold(self, stream_id: int, claim: Claim) -> None:
        self._link.hold(stream_id, claim)

    def is_awaited(self, stream_id: int) -> bool:
        return self._link.is_awaited(stream_id)

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._link.spawn(function, *args)
