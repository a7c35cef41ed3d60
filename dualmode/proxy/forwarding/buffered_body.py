"""Handing a request that was buffered for inspection to a route that may expect a streamed body."""

from __future__ import annotations

from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, RequestHead
from dualmode.http.routing import Link, Route, Sink


def pass_on(route: Route, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
    """Serve a complete request on `route`, as a stream if the route needs one. The body is already acknowledged."""
    if route.body_limit != STREAMED and (body or route.body_limit != WHOLE_OR_STREAMED):
        return route.serve(link, stream_id, head, body)
    sink = route.serve(link, stream_id, head, b"")
    assert sink is not None, "a streaming route returns a sink"
    sink.on_data(body, 0)
    sink.on_end(())
    return sink
