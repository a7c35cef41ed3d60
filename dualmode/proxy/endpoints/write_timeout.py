"""The write timeout of a gRPC connection to an endpoint, which ends the connection if its member accepts no data."""

from __future__ import annotations

from typing import Final

import trio

from dualmode.client.upstream.connection import UpstreamConnection

#: How often a connection is checked for a stall during one write timeout.
_CHECKS_PER_TIMEOUT: Final = 4


class Stall:
    """The time for which a connection with unsent data has made no progress, derived from periodic samples."""

    def __init__(self) -> None:
        self._since_seconds = 0.0
        self._received_at = self._waiting_bytes = 0.0

    def lasts_seconds(self, now: float, waiting_bytes: int, received_at: float) -> float:
        """Record a sample and return the duration of the stall.

        `received_at` is when the member last sent anything, which includes HTTP/2 window updates.
        """
        if not waiting_bytes or waiting_bytes < self._waiting_bytes or received_at > self._received_at:
            self._since_seconds = now
        self._waiting_bytes, self._received_at = waiting_bytes, received_at
        return now - self._since_seconds


async def end_stalls(connection: UpstreamConnection, timeout_seconds: float) -> None:
    """Close `connection` if the member accepts no data for `timeout_seconds`. Runs until the connection ends."""
    stall = Stall()
    while not connection.ended.is_set():
        with trio.move_on_after(timeout_seconds / _CHECKS_PER_TIMEOUT):
            await connection.ended.wait()
        lasts_seconds = stall.lasts_seconds(trio.current_time(), connection.waiting_bytes, connection.received_at)
        if lasts_seconds >= timeout_seconds:
            connection.abort(f"it has accepted no data for {timeout_seconds:g} s")
