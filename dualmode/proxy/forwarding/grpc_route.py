"""Does: the route of every gRPC call, known or unknown: forwarded without looking into it and without a task for any.

Most calls are here as a whole with their first read and go by `grpc_whole_call.py`, the others by
`grpc_streamed_call.py`.
"""

from __future__ import annotations

from dualmode.http.interface import WHOLE_OR_STREAMED, RequestHead
from dualmode.http.routing import Link, Sink
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.grpc_streamed_call import Call
from dualmode.proxy.forwarding.grpc_whole_call import forward_whole
from dualmode.rpc.timeouts import Deadlines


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
            return forward_whole(self._upstreams, self._deadlines, link, stream_id, forwarded, body)
        call = Call(self._upstreams, self._deadlines, link, stream_id, forwarded)
        call.start()
        return call.from_client

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Never called: bodies are streamed."""
