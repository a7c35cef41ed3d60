"""Latency histograms per method, for `--metrics extensive`.

Handlers are wrapped before the method table is built, so calls read no clock unless the option is set.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final, cast

from dualmode.errors import RpcError
from dualmode.rpc.calls import Method, ServerStream, StreamHandler, Turn, UnaryCall, UnaryHandler
from dualmode.runtime.metrics import Histogram, exponential_buckets

#: Prometheus's default buckets, which etcd uses for grpc_server_handling_seconds.
BOUNDS_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)


#: etcd's buckets for etcd_server_request_duration_seconds.
REQUEST_BOUNDS_SECONDS: Final = exponential_buckets(0.001, 2, 14)
#: The services whose methods etcd 3.7 includes in that histogram.
_REQUESTS: Final = frozenset({"etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Auth"})


class CallTimes:
    """The latency histograms of a server. `now` is a monotonic clock in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        #: etcd_server_request_duration_seconds, by method and success ("true" or "false").
        self.requests: dict[tuple[str, ...], Histogram] = {}
        #: grpc_server_handling_seconds, by the labels of go-grpc-prometheus: type, service and method.
        self.histograms: dict[tuple[str, ...], Histogram] = {}

    def timed(self, method: Method) -> Method:
        """Return `method` with a handler that records how long each call takes."""
        labels = method.kind.value, method.service, method.name
        histogram = self.histograms[labels] = Histogram(BOUNDS_SECONDS)
        if method.has_unary_handler:
            handler = self._unary(cast(UnaryHandler, method.handler), self._noting(method, histogram))
            return replace(method, handler=handler)
        return replace(method, handler=self._stream(cast(StreamHandler, method.handler), histogram))

    def _noting(self, method: Method, histogram: Histogram) -> Callable[[float, bool], None]:
        """Return a function that records the duration of a call and whether it succeeded."""
        by_success: dict[bool, Histogram] = {}
        if method.service in _REQUESTS:
            for is_ok in (True, False):
                by_success[is_ok] = Histogram(REQUEST_BOUNDS_SECONDS)
                self.requests[method.name, str(is_ok).lower()] = by_success[is_ok]

        def note(seconds: float, is_ok: bool) -> None:
            histogram.observe(seconds)
            if by_success:
                by_success[is_ok].observe(seconds)

        return note

    def _unary(self, handler: UnaryHandler, note: Callable[[float, bool], None]) -> UnaryHandler:
        now = self._now

        def handle(call: UnaryCall, message: bytes) -> None:
            began = now()
            timed = _TimedCall(call, lambda is_ok: note(now() - began, is_ok))
            try:
                handler(cast(UnaryCall, timed), message)
            except Exception:
                timed.note(is_ok=False)
                raise

        return handle

    def _stream(self, handler: StreamHandler, histogram: Histogram) -> StreamHandler:
        async def handle(stream: ServerStream) -> None:
            began = self._now()
            try:
                await handler(stream)
            finally:
                histogram.observe(self._now() - began)

        return handle


class _TimedCall:
    """A wrapper around a unary call that reports when the call is responded to."""

    __slots__ = ("_call", "_note")

    def __init__(self, call: UnaryCall, note: Callable[[bool], None]) -> None:
        self._call = call
        self._note: Callable[[bool], None] | None = note

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def reply(self, message: bytes) -> None:
        self.note(is_ok=True)
        self._call.reply(message)

    async def reply_large(self, size_bytes: int, chunks: Iterator[bytes], turn: Turn) -> None:
        await self._call.reply_large(size_bytes, chunks, turn)
        self.note(is_ok=True)

    def fail(self, error: RpcError) -> None:
        self.note(is_ok=False)
        self._call.fail(error)

    def note(self, is_ok: bool) -> None:
        """Report the outcome, unless one was reported already."""
        note, self._note = self._note, None
        if note is not None:
            note(is_ok)
