"""An in-process watch on the member's watch hub."""

from __future__ import annotations

from collections import deque
from types import TracebackType
from typing import cast

import trio

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.member.watch.hub import WatchHub
from dualmode.rpc.calls import ClientCall, ServerStream
from dualmode.rpc.grpc.framing import unframed
from dualmode.runtime.waking import Signal


class _Queue:
    """A message queue with the part of the stream interface that the hub uses."""

    def __init__(self) -> None:
        self.messages: deque[bytes] = deque()
        self.unsent_bytes = 0
        self.has_more = Signal()

    def send_frames(self, data: bytes, count: int) -> None:
        for message in unframed(data):
            self.send_now(message)

    def send_now(self, message: bytes) -> None:
        self.messages.append(message)
        self.unsent_bytes += len(message)
        self.has_more.set()

    async def take(self) -> bytes:
        """Wait for the next message and return it."""
        while not self.messages:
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
        self._stream = self._hub.open_stream(cast(ServerStream, self._queue), self._call)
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
            if response.cancel_reason == str(errors.PERMISSION_DENIED):  # --enforce-revocation
                raise errors.PERMISSION_DENIED
            if response.canceled:
                raise RpcError(Code.UNKNOWN, response.cancel_reason)
            if response.events:
                return response
