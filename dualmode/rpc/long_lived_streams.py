"""The streams that never finish by themselves, which a server ends as soon as it shuts down.

Other calls in flight get time to finish. Waiting for a watch would always use up that time, and its client resumes on
another member or proxy in any case.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, cast

from dualmode import errors
from dualmode.rpc.calls import Method, ServerStream, StreamHandler

#: Matched by method name, so this includes the health service's Watch.
_LASTING: Final = frozenset({"Watch", "LeaseKeepAlive", "Observe", "ServerReflectionInfo"})


class LongLivedStreams:
    """A registry of the open long-lived streams."""

    def __init__(self) -> None:
        self._streams: dict[ServerStream, None] = {}
        self._are_over = False

    def held(self, method: Method) -> Method:
        """Return `method`, wrapped so that its streams are registered if they are long-lived."""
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
        """End all registered streams, and refuse new ones from now on."""
        self._are_over = True
        for stream in list(self._streams):
            stream.end(errors.STOPPED())
