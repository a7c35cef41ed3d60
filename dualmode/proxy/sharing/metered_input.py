"""The input of a long-lived upstream stream, which the member may send only as far as the proxy has asked for it.

The stream's window is the connection's initial window, plus `READ_AHEAD_BYTES`, plus what its reader has claimed. While
memory is short, the connection is narrowed, which takes the first of these away from all its streams.

Every buffered byte is charged: to `responses` if the reader has claimed it, and otherwise to `standing`. Nothing waits
for `standing`, so bytes that arrived early cannot keep their own claim from being granted.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dualmode.client.upstream.calls import ClientStream
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.proxy.limits import STREAM_WINDOW_BYTES
from dualmode.runtime.memory_budget import Claim, Share

#: What a member may send on a narrowed connection beyond what the reader has asked for.
READ_AHEAD_BYTES: Final = 16 * 1024
#: Keeps a window far below the maximum of HTTP/2.
_MOST_CREDIT_BYTES: Final = 64 * 1024 * 1024
#: The connection is narrowed once early bytes arrive while this part of `standing` is in use.
_EARLY_DIVISOR: Final = 8


class MeteredInput(ClientStream):
    """A streaming call whose response is read as bytes. `cancel` must be called in the end, and refunds everything."""

    def __init__(self, connection: UpstreamConnection, standing: Share) -> None:
        super().__init__(connection)
        self.buffer = bytearray()
        #: The credit given, less the bytes taken from `buffer`.
        self._credit_bytes = 0
        #: Covers the start of `buffer`, and what was taken from it until `release`.
        self._claim: Claim | None = None
        #: The part of the granted claim that has not been taken yet.
        self._claimed_bytes = 0
        #: Covers the rest of `buffer`.
        self._early = standing.take(0)
        #: The size of `buffer` at which the reader wants to be woken.
        self._wanted_bytes = 0
        #: The bytes to drop as they arrive. `buffer` is empty while there are any.
        self._unwanted_bytes = 0

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        if self.http_status != 200:
            super().on_data(data, flow_bytes)
            return
        self.buffer += data
        self._credit_bytes -= flow_bytes - len(data)  # HTTP/2 padding
        if self._unwanted_bytes:
            self._drop_unwanted()
        self._charge_early()
        pool = self._early.share.pool
        if self._early.size_bytes > 2 * READ_AHEAD_BYTES and pool.used_bytes > pool.limit_bytes // _EARLY_DIVISOR:
            self.connection.narrow()
        if len(self.buffer) >= min(self._wanted_bytes, self._credit_bytes):
            self._changed.set()

    async def claim(self, share: Share, size_bytes: int) -> None:
        """Wait until `share` has room for the next `size_bytes`. The previous claim is released first."""
        self.release()
        claim = self._claim = share.claim(size_bytes, self._changed.set)
        if claim.is_waiting:
            self.connection.narrow()
            with self.withholding():
                while claim.is_waiting:
                    await self._changed.wait()
        self._claimed_bytes = size_bytes
        self._charge_early()

    def release(self) -> None:
        """Refund the claim, or withdraw it."""
        claim, self._claim, self._claimed_bytes = self._claim, None, 0
        if claim is not None:
            claim.release()

    @contextmanager
    def withholding(self) -> Iterator[None]:
        """Keep a narrowed connection narrow, because the member has more for this stream than is being read."""
        self.connection.withheld_responses += 1
        try:
            yield
        finally:
            self.connection.withheld_responses -= 1

    async def fill(self, size_bytes: int) -> None:
        """Wait until `buffer` has `size_bytes`. Raises CallError if the call fails, and EOFError if it ends with OK."""
        self._wanted_bytes = size_bytes
        while len(self.buffer) < size_bytes:
            await self._wait_for_input(min(size_bytes, len(self.buffer) + _MOST_CREDIT_BYTES))

    async def drop(self, size_bytes: int) -> None:
        """Drop the next `size_bytes` at full speed, which takes no memory. Raises the errors of `fill`."""
        self._wanted_bytes, self._unwanted_bytes = 0, size_bytes
        self._drop_unwanted()
        while self._unwanted_bytes:
            await self._wait_for_input(min(self._unwanted_bytes, STREAM_WINDOW_BYTES))

    def _drop_unwanted(self) -> None:
        size_bytes = min(len(self.buffer), self._unwanted_bytes)
        self._unwanted_bytes -= size_bytes
        self.skip(size_bytes)

    async def _wait_for_input(self, wanted_bytes: int) -> None:
        if self.is_ended:
            raise self.error or EOFError()
        due_bytes = wanted_bytes + READ_AHEAD_BYTES - self._credit_bytes
        if due_bytes > READ_AHEAD_BYTES // 2:
            self._credit_bytes += due_bytes
            self.connection.grant(self.stream_id, due_bytes)
        await self._changed.wait()

    def take(self, size_bytes: int) -> bytes:
        """Remove and return the start of `buffer`."""
        with memoryview(self.buffer) as view:
            data = bytes(view[:size_bytes])
        self.skip(size_bytes)
        return data

    def skip(self, size_bytes: int) -> None:
        """Remove the start of `buffer`."""
        del self.buffer[:size_bytes]
        self._credit_bytes -= size_bytes
        self._claimed_bytes = max(self._claimed_bytes - size_bytes, 0)
        self._charge_early()

    def _charge_early(self) -> None:
        self._early.resize(max(len(self.buffer) - self._claimed_bytes, 0))

    def cancel(self) -> None:
        super().cancel()
        self.buffer.clear()
        self.release()
        self._early.release()
