"""A call that waits for its client's rate limit before it reaches its route."""

from __future__ import annotations

import trio

from dualmode.http.interface import Pairs
from dualmode.http.routing import Link, Sink


class DelayedCall:
    """The Sink of a delayed call. It keeps the body that arrives meanwhile, which flow control bounds."""

    def __init__(self, link: Link, stream_id: int) -> None:
        self._link = link
        self._stream_id = stream_id
        #: Cancelled if the client leaves.
        self.scope = trio.CancelScope()
        self._body: bytearray | None = bytearray()
        self._flow_bytes = 0
        self._trailers: Pairs | None = None
        self._sink: Sink | None = None
        self._set_aside()

    def _set_aside(self) -> None:
        if self._body is not None and self._link.peer.account is not None:
            self._link.peer.account.set_aside(self._stream_id)

    @property
    def endpoint(self) -> object:
        """The endpoint that the request was sent to, for a proxy's access log."""
        return getattr(self._sink, "endpoint", None)

    def hand_over(self, sink: Sink | None) -> None:
        """Pass the stream's events so far, and all further ones, to the route's sink."""
        body, self._body, self._sink = self._body, None, sink
        if body or self._flow_bytes:
            self.on_data(bytes(body or b""), self._flow_bytes)
        if self._trailers is not None:
            self.on_end(self._trailers)

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        if self._body is not None:
            self._body += data
            self._flow_bytes += flow_bytes
        elif self._sink is not None:
            self._sink.on_data(data, flow_bytes)
        else:
            self._link.acknowledge(self._stream_id, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self._trailers = trailers
        self._set_aside()
        if self._sink is not None:
            self._sink.on_end(trailers)

    def on_reset(self, error_code: int) -> None:
        self.scope.cancel()
        if self._sink is not None:
            self._sink.on_reset(error_code)

    def on_drained(self) -> None:
        if self._sink is not None:
            self._sink.on_drained()
