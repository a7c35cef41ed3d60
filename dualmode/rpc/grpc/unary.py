"""Unary methods over gRPC, which are the server's hot path.

A call is one small object, with constant headers and trailers and no task. A response given while the handler runs is
written after the current read. Otherwise the call is kept by the code that responds later, for example when its entry
is applied.
"""

from __future__ import annotations

from time import perf_counter
from typing import Final, cast

from dualmode.errors import RpcError, copy_of
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link, Sink
from dualmode.rpc.calls import SEPARATE_MESSAGES, UnaryHandler
from dualmode.rpc.counters import MethodCounters
from dualmode.rpc.grpc import framing
from dualmode.rpc.grpc.status import HEAD, OK_TRAILERS, error_only, error_trailers
from dualmode.rpc.handler_errors import abandon, status_of
from dualmode.rpc.large_response import LARGE_MESSAGE_BYTES, LargeBody
from dualmode.rpc.loop_monitor import LARGE_REQUEST_BYTES, LOOP_MONITOR
from dualmode.rpc.metadata import metadata_of
from dualmode.rpc.method_table import MethodEntry
from dualmode.rpc.timeouts import error_when_late
from dualmode.rpc.unary import UnaryBase

_PREFIX_BYTES: Final = framing.PREFIX_BYTES


class GrpcCall(UnaryBase):
    """An `rpc.calls.UnaryCall` over gRPC."""

    __slots__ = ()

    def reply(self, message: bytes) -> None:
        if self.is_over:
            return
        if len(message) >= LARGE_MESSAGE_BYTES:
            self._reply_in_chunks(message)
            return
        self.is_over = True
        entry = self.entry
        if self._has_deadline:
            entry.shared.deadlines.forget(self)
        counters = entry.counters
        counters.ok += 1
        counters.sent_bytes += len(message)
        try:
            self.link.respond(self.stream_id, HEAD, framing.frame(message), OK_TRAILERS)
        except Exception:
            abandon(self.link, self.stream_id)

    def _large_body(self, size_bytes: int) -> LargeBody:
        if size_bytes == SEPARATE_MESSAGES:
            return _SplitBody(self.link, self.stream_id, self.entry.counters)
        return _LargeBody(self.link, self.stream_id, size_bytes)

    def _error_when_late(self) -> RpcError:
        return error_when_late(self.entry.method.path)

    def _send_error(self, error: RpcError) -> None:
        self.link.respond(self.stream_id, error_only(error), b"")


class _LargeBody:
    """A `large_response.LargeBody` over gRPC."""

    __slots__ = ("_link", "_size_bytes", "_stream_id")

    def __init__(self, link: Link, stream_id: int, size_bytes: int) -> None:
        self._link = link
        self._stream_id = stream_id
        self._size_bytes = size_bytes

    def start(self) -> None:
        self._link.start_response(self._stream_id, HEAD)
        self._link.send_data(self._stream_id, framing.prefix(self._size_bytes))

    def send(self, chunk: bytes) -> None:
        self._link.send_data(self._stream_id, chunk)

    def end(self, error: RpcError | None) -> None:
        self._link.end_stream(self._stream_id, error_trailers(error))


class _SplitBody:
    """A `large_response.LargeBody` over gRPC in which each chunk is a message."""

    __slots__ = ("_counters", "_has_sent", "_link", "_stream_id")

    def __init__(self, link: Link, stream_id: int, counters: MethodCounters) -> None:
        self._link = link
        self._stream_id = stream_id
        self._counters = counters
        self._has_sent = False

    def start(self) -> None:
        self._link.start_response(self._stream_id, HEAD)

    def send(self, chunk: bytes) -> None:
        self._counters.sent_many(int(self._has_sent), len(chunk))  # the call's success counts one message
        self._has_sent = True
        self._link.send_data(self._stream_id, framing.frame(chunk))

    def end(self, error: RpcError | None) -> None:
        self._link.end_stream(self._stream_id, error_trailers(error))


class GrpcUnaryRoute:
    """The route of a unary method."""

    def __init__(self, entry: MethodEntry) -> None:
        self.entry = entry
        self.body_limit = entry.shared.receive_limit_bytes + _PREFIX_BYTES
        self._handler = cast(UnaryHandler, entry.method.handler)

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        entry = self.entry
        metadata = metadata_of(head)
        counters = entry.counters
        counters.started += 1
        call = GrpcCall(entry, link, stream_id, metadata)
        try:
            if metadata.refusal is not None:
                raise copy_of(metadata.refusal)
            # For an uncompressed message the flag is 0, so all five prefix bytes equal the length.
            if metadata.encoding is None and int.from_bytes(body[:5], "big") == len(body) - 5:
                message = body[5:]
            else:
                entry.shared.check_identity(call, entry.method)
                message = framing.only_message(body, metadata.encoding, entry.shared.receive_limit_bytes)
            counters.received_bytes += len(message)
            entry.shared.before_call(metadata, entry.method)
            if len(body) < LARGE_REQUEST_BYTES:
                self._handler(call, message)
            else:
                entry.shared.check_identity(call, entry.method)
                began = perf_counter()
                self._handler(call, message)
                LOOP_MONITOR.note_request(began, entry.method.name, len(body), link.peer.address)
        except Exception as error:
            call.fail(status_of(error, entry.method.path.decode()))
        return None if call.is_over else call.park()

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.entry.counters.started += 1
        call = GrpcCall(self.entry, link, stream_id, metadata_of(head))
        call.fail(framing.refusal_of_size(start, self.entry.shared.receive_limit_bytes))
