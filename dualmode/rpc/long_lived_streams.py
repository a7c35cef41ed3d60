"""Decides: which streams a server ends when it stops: those that go on for as long as their client likes.

Calls in flight get time to finish. To wait for a watch is to wait for all of that time, and its client goes on at
another member or proxy in any case.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, cast

from dualmode import errors
from dualmode.rpc.calls import Method, ServerStream, StreamHandler

#: Also those of the services for health and reflection.
_LASTING: Final = frozenset({"Watch", "LeaseKeepAlive", "Observe", "ServerReflectionInfo"})


class LongLivedStreams:
    """The streams of these methods that are served."""

    def __init__(self) -> None:
        self._streams: dict[ServerStream, None] = {}
        self._are_over = False

    def held(self, method: Method) -> Method:
        """The same method; if its streams last, they are held here."""
        if method.name not in _LASTING:
            return method
        return replace(method, handler=self._held(cast(StreamHandler, method.handler)))

    def _held(self, handler: StreamHandler) -> Callable[[ServerStream], Awaitable[None]]:
        async def serve(stream: ServerStream) -> None:
            if self._are_over:
                raise errors.STOPPED
            self._streams[stream] = None
            try:
                await handler(stream)
            finally:
                del self._streams[stream]

        return serve

    def end(self) -> None:
        """For good: one that a client opens from now on ends at once."""
        self._are_over = True
        for stream in list(self._streams):
            stream.end(errors.STOPPED)
