"""An in-process client of the member's KV, lease and watch services that acts with a caller's identity."""

from __future__ import annotations

import contextlib
from collections import deque
from types import TracebackType
from typing import TypeVar, cast

import trio
from google.protobuf.message import Message

from dualmode import errors
from dualmode.api import concurrency, etcdserverpb
from dualmode.errors import Code, LimitReached, RpcError
from dualmode.member.watch.hub import WatchHub
from dualmode.rpc.calls import ClientCall, ServerStream, UnaryCall, UnaryHandler
from dualmode.rpc.grpc.framing import SharedMessage, unframed
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from dualmode.runtime.frozen import frozen
from dualmode.runtime.waking import Signal

Response = TypeVar("Response", bound=Message)


class _Queue:
    """A message queue with the part of the stream interface that the hub uses."""

    def __init__(self) -> None:
        self.messages: deque[bytes] = deque()
        self.unsent_bytes = 0
        self.metadata = CallMetadata(())
        self.has_more = Signal()
        self._parts: list[bytes] = []
        self._error: RpcError | None = None

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        self.send_now(message.head + middle + message.tail)
        return False

    def send_frames(self, data: bytes, count: int) -> None:
        for message in unframed(data):
            self.send_now(message)

    def send_part(self, part: bytes, left_bytes: int) -> None:
        self._parts.append(part)
        if not left_bytes:
            parts, self._parts = self._parts, []
            self.send_now(b"".join(parts))

    def end(self, error: RpcError) -> None:
        self._error = error
        self.has_more.set()

    def send_now(self, message: bytes) -> None:
        self.messages.append(message)
        self.unsent_bytes += len(message)
        self.has_more.set()

    async def take(self) -> bytes:
        """Wait for the next message and return it. Raises `RpcError` if the hub has ended the stream."""
        while not self.messages:
            if self._error is not None:
                raise errors.copy_of(self._error)
            await self.has_more.wait()
        message = self.messages.popleft()
        self.unsent_bytes -= len(message)
        return message


class LocalWatch:
    """A watch that exists for the duration of a `with` block. The caller must already be authorized for its keys."""

    def __init__(self, hub: WatchHub, request: etcdserverpb.WatchCreateRequest, call: ClientCall | None = None) -> None:
        self._call = call
        self._hub = hub
        self._request = request
        self._queue = _Queue()

    def __enter__(self) -> LocalWatch:
        self._stream = self._hub.open_stream(cast(ServerStream, self._queue), self._call or LocalCall())
        self._hub.create(self._stream, self._request, trio.current_time())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._hub.close_stream(self._stream)

    async def next(self) -> etcdserverpb.WatchResponse:
        """Return the next WatchResponse that has events.

        Raises `RpcError`, such as COMPACTED, if the watch is cancelled.
        """
        while True:
            response = etcdserverpb.WatchResponse.FromString(await self._queue.take())
            self._hub.drained(self._stream)
            if response.compact_revision:
                raise errors.COMPACTED
            if response.cancel_reason == str(errors.PERMISSION_DENIED):  # from `WatchRevoker`
                raise errors.PERMISSION_DENIED
            if response.canceled:
                raise RpcError(Code.UNKNOWN, response.cancel_reason)
            if response.events:
                return response


@frozen
class Services:
    """The handlers and the watch hub that a `LocalClient` calls."""

    range: UnaryHandler
    txn: UnaryHandler
    delete_range: UnaryHandler
    grant: UnaryHandler
    hub: WatchHub


class LocalClient:
    """A client for one caller. As in etcd, a failed call keeps its message but gets the code UNKNOWN."""

    def __init__(self, services: Services, caller: UnaryCall | ServerStream) -> None:
        self._services = services
        self._caller = caller

    def _start(self, handler: UnaryHandler, request: Message) -> LocalCall:
        call = LocalCall(self._caller.metadata, self._caller.peer)
        handler(call, request.SerializeToString())
        return call

    async def _call(self, handler: UnaryHandler, request: Message, response: type[Response]) -> Response:
        try:
            return response.FromString(await self._start(handler, request).result())
        except LimitReached:
            raise  # etcd has no such error, so there is no status code to imitate
        except RpcError as error:
            raise RpcError(Code.UNKNOWN, error.message) from None

    async def range(self, request: etcdserverpb.RangeRequest) -> etcdserverpb.RangeResponse:
        """Call Range and return the RangeResponse."""
        return await self._call(self._services.range, request, etcdserverpb.RangeResponse)

    async def txn(self, request: etcdserverpb.TxnRequest) -> etcdserverpb.TxnResponse:
        """Call Txn and return the TxnResponse."""
        return await self._call(self._services.txn, request, etcdserverpb.TxnResponse)

    async def delete(self, key: bytes) -> etcdserverpb.DeleteRangeResponse:
        """Delete one key and return the DeleteRangeResponse."""
        request = etcdserverpb.DeleteRangeRequest(key=key)
        return await self._call(self._services.delete_range, request, etcdserverpb.DeleteRangeResponse)

    async def session(self, lease_id: int) -> int:
        """Return `lease_id`, or grant a new lease if it is 0. The member does not keep that lease alive."""
        if lease_id:
            return lease_id
        request = etcdserverpb.LeaseGrantRequest(TTL=concurrency.SESSION_TTL_SECONDS)
        return int((await self._call(self._services.grant, request, etcdserverpb.LeaseGrantResponse)).ID)

    def start_txn(self, request: etcdserverpb.TxnRequest) -> None:
        """Start a transaction and ignore its outcome."""
        with contextlib.suppress(RpcError):
            self._start(self._services.txn, request)

    def watch(self, request: etcdserverpb.WatchCreateRequest) -> LocalWatch:
        """Create a watch. Permissions are not checked, so the keys must have been read with `range` first."""
        return LocalWatch(self._services.hub, request, self._caller)
