"""Test doubles for the edge: simple routes and sinks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dualmode.edge.mux import MuxBuilder
from dualmode.http.interface import STREAMED, Fields, Pairs, RequestHead
from dualmode.http.routing import Link, Mux, Sink

OK = Fields((b":status", b"200"), (b"content-type", b"text/plain"))


class BufferedRoute:
    """A route that passes each buffered request to a function."""

    def __init__(self, function: Callable[[Link, int, RequestHead, bytes], Sink | None], limit: int = 1 << 20) -> None:
        self.function, self.body_limit = function, limit

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        return self.function(link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        link.respond(stream_id, Fields((b":status", b"413")), b"too large")


class StreamedRoute(BufferedRoute):
    """A route that passes each streamed request to a function."""

    def __init__(self, function: Callable[[Link, int, RequestHead, bytes], Sink | None]) -> None:
        super().__init__(function, STREAMED)


class RecordingSink:
    """A Sink that records its events and acknowledges all data."""

    def __init__(self, link: Link, stream_id: int) -> None:
        self.link, self.stream_id = link, stream_id
        self.events: list[Any] = []

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self.events.append(data)
        self.link.acknowledge(self.stream_id, flow_bytes)

    def on_end(self, trailers: Pairs) -> None:
        self.events.append("end")

    def on_reset(self, error_code: int) -> None:
        self.events.append(("reset", error_code))

    def on_drained(self) -> None:
        self.events.append("drained")


class EchoSink(RecordingSink):
    """A Sink that sends all data back."""

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        super().on_data(data, flow_bytes)
        self.link.send_data(self.stream_id, data)

    def on_end(self, trailers: Pairs) -> None:
        super().on_end(trailers)
        self.link.end_stream(self.stream_id, Fields(*trailers) if trailers else None)


def echo(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
    link.start_response(stream_id, OK)
    return EchoSink(link, stream_id)


def describe_request(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
    """Respond with the request's path and body and the client's common name."""
    link.respond(stream_id, OK, head.path + b"|" + body + b"|" + (link.peer.common_name or "").encode())


def mux_with(**routes: Any) -> Mux:
    """Return a mux with the routes `/reply` and `/echo`, and one more route for each keyword."""
    builder = MuxBuilder().path(b"/reply", BufferedRoute(describe_request)).path(b"/echo", StreamedRoute(echo))
    for name, route in routes.items():
        builder.path(b"/" + name.encode(), route)
    return builder.build()
