"""A timeout for a long request body that expires only while the peer takes no data.

httpx limits the time for a whole chunk. Small chunks would not cure that on a slow link, because the kernel accepts
more data only when a third of its buffer is free. The bytes that the peer has acknowledged are watched instead.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import trio

from dualmode.errors import PeerError
from dualmode.runtime import platform

#: Where the system does not count acknowledged bytes, a chunk may take this multiple of the timeout.
_CHUNK_TIMEOUTS: Final = 12
_CHECKS_PER_TIMEOUT: Final = 32


class UploadProgress:
    """The progress of one request on a new connection. Run `watch` in a task, and the request within `guard`."""

    def __init__(self, timeout_seconds: float) -> None:
        self._timeout_seconds = timeout_seconds
        self._request, self._watch = trio.CancelScope(), trio.CancelScope()
        self._socket: Any = None
        self._chunks = 0
        self._is_writing = False

    async def trace(self, event: str, details: dict[str, Any]) -> None:
        """Learn the request's socket. This is httpx's extension `trace`."""
        if event == "connection.connect_tcp.complete":
            self._socket = details["return_value"].get_extra_info("socket")

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Mark the sending of one chunk. The time for reading it from the disk is not the peer's."""
        self._chunks += 1
        self._is_writing = True
        yield
        self._is_writing = False

    @contextmanager
    def guard(self) -> Iterator[None]:
        """Cancel the block and raise `PeerError` if the upload stalls."""
        try:
            with self._request:
                yield
        finally:
            self._watch.cancel()
        if self._request.cancelled_caught:
            raise PeerError(f"timed out: the peer has taken no data for at least {self._timeout_seconds:g} s")

    async def watch(self) -> None:
        """Check the progress regularly, until the block of `guard` ends."""
        before, stalls = None, 0
        with self._watch:
            while True:
                await trio.sleep(self._timeout_seconds / _CHECKS_PER_TIMEOUT)
                acknowledged = None if self._socket is None else platform.acknowledged_bytes(self._socket)
                now = self._chunks, acknowledged
                before, stalls = now, stalls + 1 if self._is_writing and now == before else 0
                if stalls >= _CHECKS_PER_TIMEOUT * (1 if acknowledged else _CHUNK_TIMEOUTS):
                    self._request.cancel()
