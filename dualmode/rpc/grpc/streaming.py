"""Streaming methods over gRPC."""

from __future__ import annotations

from dualmode.errors import RpcError
from dualmode.http.interface import STREAMED, ErrorCode, RequestHead
from dualmode.http.routing import Link, Sink
from dualmode.rpc.calls import Kind
from dualmode.rpc.grpc import framing
from dualmode.rpc.grpc.framing import Unframer
from dualmode.rpc.grpc.status import HEAD, OK_ONLY, error_only, error_trailers
from dualmode.rpc.metadata import CallMetadata, metadata_of
from dualmode.rpc.method_table import MethodEntry
from dualmode.rpc.retry_hints import UnstartedStreamError
from dualmode.rpc.stream import StreamBase


class GrpcStream(StreamBase):
    """An `rpc.calls.ServerStream` over gRPC."""

    __slots__ = ("_has_started",)

    def __init__(self, entry: MethodEntry, link: Link, stream_id: int, metadata: CallMetadata) -> None:
        splitter = Unframer(metadata.encoding, entry.shared.receive_limit_bytes)
        super().__init__(entry, link, stream_id, metadata, splitter)
        self._has_started = False

    def _send_message(self, message: bytes) -> None:
        self._send_data(framing.frame(message))

    def _send_shared(self, message: framing.SharedMessage, middle: bytes) -> bool:
        start = message.head + middle
        self._send_data(framing.prefix(len(start) + len(message.tail)) + start)
        self._send_data(message.tail)
        return True

    def _send_part(self, part: bytes, left_bytes: int, is_first: bool) -> None:
        self._send_data(framing.prefix(len(part) + left_bytes) + part if is_first else part)

    def _send_data(self, data: bytes) -> None:
        if not self._has_started:
            self._has_started = True
            self.link.start_response(self.stream_id, HEAD)
        self.link.send_data(self.stream_id, data)

    def send_frames(self, data: bytes, count: int) -> None:
        """Queue `count` framed messages unchanged."""
        if not self.is_open:
            return
        self.entry.counters.sent_many(count, len(data) - framing.PREFIX_BYTES * count)
        try:
            if not self._has_started:
                self._has_started = True
                self.link.start_response(self.stream_id, HEAD)
            self.link.send_data(self.stream_id, data)
        except Exception:
            self._abandon()

    def _send_end(self, error: RpcError | None) -> None:
        if self._has_started:
            self.link.end_stream(self.stream_id, error_trailers(error))
        elif isinstance(error, UnstartedStreamError):
            self.link.reset_stream(self.stream_id, ErrorCode.REFUSED_STREAM)
        else:
            self.link.respond(self.stream_id, OK_ONLY if error is None else error_only(error), b"")


class GrpcStreamRoute:
    """The route of a streaming method. If its request is a single message, the connection buffers it."""

    def __init__(self, entry: MethodEntry) -> None:
        self.entry = entry
        takes_one = entry.method.kind is Kind.SERVER_STREAM
        self.body_limit = entry.shared.receive_limit_bytes + framing.PREFIX_BYTES if takes_one else STREAMED

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        stream = GrpcStream(self.entry, link, stream_id, metadata_of(head))
        if self.body_limit != STREAMED:
            stream.inbox.feed(body, 0)
            stream.inbox.end()
        return stream.start()

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        error = framing.refusal_of_size(start, self.entry.shared.receive_limit_bytes)
        GrpcStream(self.entry, link, stream_id, metadata_of(head)).end(error)
