"""Rate limiting on an open Watch stream, which delays requests because refusing one would end all its watches."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

import trio

from dualmode.rpc.calls import Method, ServerStream, StreamHandler
from dualmode.throttling.guard import ClientLimits


def paced(method: Method, limits: ClientLimits) -> Method:
    """Return `method` with paced requests if it is Watch, the only stream whose later requests count."""
    if method.name != "Watch" or method.service != "etcdserverpb.Watch":
        return method
    handler = cast(StreamHandler, method.handler)

    async def watch(stream: ServerStream) -> None:
        await handler(cast(ServerStream, _PacedStream(stream, limits)))

    return replace(method, handler=watch)


class _PacedStream:
    """A `ServerStream` that delivers requests no faster than its client's rate limit allows."""

    def __init__(self, stream: ServerStream, limits: ClientLimits) -> None:
        self._stream = stream
        self._limits = limits
        #: The first message was charged when the call was admitted.
        self._is_counted = True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def receive(self) -> bytes | None:
        """Return the next message once the limit allows it, or None at the end of the stream."""
        message = await self._stream.receive()
        if message is not None and not self._is_counted:
            await self._wait()
        self._is_counted = False
        return message

    async def _wait(self) -> None:
        limits, stream = self._limits, self._stream
        name = limits.name_of(stream.metadata, stream.peer)
        seconds = 0.0 if name is None else limits.buckets.reserve(name, limits.now())
        if seconds:
            await trio.sleep(seconds)
