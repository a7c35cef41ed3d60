"""Does: forwards calls message by message, for whoever has to look into them. What needs no look is `grpc_route`'s.

The rules are the same: metadata and deadline go along, a member's error comes back as it is, and a request that may
have arrived is sent a second time only when it reads (`retry_rule.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from dualmode import limits
from dualmode.client.calls import ClientStream, LongUnaryCall
from dualmode.client.connection import UpstreamConnection
from dualmode.client.status import CallError
from dualmode.errors import LimitReached, RpcError
from dualmode.http.interface import Fields, Pairs
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.proxy.endpoints.probing import request_head
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.retry_rule import call_reads, may_send_again
from dualmode.proxy.observability.observed_calls import note_endpoint
from dualmode.rpc.calls import Metadata
from dualmode.rpc.large_response import LONG_MESSAGE_BYTES
from dualmode.rpc.retry_hints import RETRY_PUSHBACK
from dualmode.urls import Url


class _MemberLimit(LimitReached):
    """A limit that was met at a member: its own words, and when to come back."""

    def __init__(self, error: CallError) -> None:
        RpcError.__init__(self, error.code, error.message)
        self.option = ""
        self.retry_after_seconds = error.retry_after_seconds


def client_error(error: CallError) -> RpcError:
    """What a member has answered, for a client to hear."""
    has_hint = any(name == RETRY_PUSHBACK for name, _ in error.trailers)
    return _MemberLimit(error) if has_hint else error


class MessageForward:
    """Calls of clients as calls of ours to the members."""

    def __init__(self, upstreams: Upstreams, on_endpoint: Callable[[Url | None], None] = note_endpoint) -> None:
        """`on_endpoint` hears where a call goes, for the access log, and None when that one is lost."""
        self.upstreams = upstreams
        self._on_endpoint = on_endpoint

    async def unary(self, path: bytes, metadata: Metadata, message: bytes) -> bytes | bytearray:
        """The answer; a long one as it came in. Raises `RpcError`; if cancelled, the member hears of it."""
        attempts = 0
        while True:
            connection = await ready_connection(self.upstreams, path)
            attempts += 1
            self.upstreams.count(attempts)
            self._on_endpoint(connection.target)
            call = LongUnaryCall(connection, LONG_MESSAGE_BYTES)
            call.start(self._head(connection, path, metadata), message)
            try:
                return await call.long_result()
            except CallError as error:
                if call.http_status != 0:
                    raise client_error(error) from None
                self._on_endpoint(None)
                reads, may_have_left = call_reads(path), error.may_have_left
                if not may_send_again(reads=reads, attempts=attempts, may_have_left=may_have_left):
                    raise RpcError(error.code, f"the endpoint was lost: {error.message}") from None

    async def stream(self, path: bytes, metadata: Metadata) -> ClientStream:
        """A call with streams, begun. Raises UNAVAILABLE when there is no member."""
        connection = await ready_connection(self.upstreams)
        self.upstreams.count(1)
        self._on_endpoint(connection.target)
        call = ClientStream(connection)
        call.start(self._head(connection, path, metadata))
        return call

    def _head(self, connection: UpstreamConnection, path: bytes, metadata: Metadata) -> Fields:
        return _head_of(connection.target, path, metadata.pairs, metadata.is_gateway)


@lru_cache(maxsize=limits.PROXY_REMEMBERED_HEADS)
def _head_of(target: Url, path: bytes, pairs: Pairs, is_gateway: bool) -> Fields:
    """A client sends the same metadata with each call: kept, so that each head has its header block once."""
    return request_head(target, path).plus(*headers.metadata(pairs, is_gateway))
