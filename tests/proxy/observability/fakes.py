"""A fake route and clock, and request heads, for the tests of call observers."""

from __future__ import annotations

from typing import Any

from dualmode.http.interface import STREAMED, Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink

PEER = PeerIdentity("10.0.0.1:5000", is_tls=True, common_name="somebody")


class FakeRoute:
    """A route that keeps the link it was given."""

    def __init__(self, sink: Sink | None = None) -> None:
        self.body_limit = STREAMED if sink is not None else 100
        self.sink = sink
        self.link: Any = None
        self.handler: Any = lambda link: None

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        self.link = link
        self.handler(link)
        return self.sink

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        link.respond(stream_id, Fields((b":status", b"413")), b"too long")


class Clock:
    """A clock that advances by 0.25 s on every read."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def __call__(self) -> float:
        self.seconds += 0.25
        return self.seconds


def grpc(path: bytes = b"/etcdserverpb.KV/Put") -> RequestHead:
    fields = ((b"content-type", b"application/grpc"), (b"token", b"SECRET"))
    return RequestHead(b"POST", b"https", b"SECRET", path, fields)


def http(path: bytes) -> RequestHead:
    return RequestHead(b"GET", b"http", b"a", path, ((b"authorization", b"SECRET"),), b"1.1")
