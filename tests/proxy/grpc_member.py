"""A gRPC server that stands in for a member behind a proxy, and misbehaves on request."""

from typing import Any

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.server import Server
from dualmode.http.interface import ErrorCode, Fields, RequestHead
from dualmode.http.native import Http2Options
from dualmode.http.routing import Link, Sink
from dualmode.proxy.limits import STREAM_WINDOW_BYTES
from dualmode.proxy.start import PROXY_CONNECTION_WINDOW_BYTES
from dualmode.rpc.grpc.framing import frame
from tests.edge.fakes import BufferedRoute, EchoSink, RecordingSink, StreamedRoute

RESPONSE_HEAD = Fields((b":status", b"200"), (b"content-type", b"application/grpc"), (b"x-member", b"yes"))
OK_TRAILERS = Fields((b"grpc-status", b"0"), (b"x-end", b"bye"))
PROXY_OPTIONS = Http2Options(
    stream_window_bytes=STREAM_WINDOW_BYTES,
    connection_window_bytes=PROXY_CONNECTION_WINDOW_BYTES,
)
RANGE, PUT = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"


class Member:
    """A server behind the proxy. It records each request in `requests`, and `behaviour` handles each complete call."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.requests: list[RequestHead] = []
        self.parked: list[RecordingSink] = []
        self.streams: list[RecordingSink] = []
        self.behaviour: Any = self.respond
        self.server: Server
        self.url = ""

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Any:
        self.requests.append(head)
        return self.behaviour(link, stream_id, head, body)

    def respond(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, RESPONSE_HEAD, body + frame(self.name), OK_TRAILERS)

    def park(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        self.parked.append(RecordingSink(link, stream_id))
        return self.parked[-1]

    def refuse(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)

    def fail(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, RESPONSE_HEAD.plus((b"grpc-status", b"9"), (b"grpc-message", b"no%20way")), b"")

    def die(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        for connection in list(self.server.connections):
            connection.abort()

    def stream(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        class GrpcEcho(EchoSink):
            def on_end(self, trailers: Any) -> None:
                link.end_stream(stream_id, OK_TRAILERS)

        self.requests.append(head)
        link.start_response(stream_id, RESPONSE_HEAD)
        self.streams.append(GrpcEcho(link, stream_id))
        return self.streams[-1]

    def mux(self) -> Any:
        return (
            MuxBuilder()
            .grpc(b"/any/Stream", StreamedRoute(self.stream))
            .grpc_fallback(BufferedRoute(self.serve))
            .build()
        )
