"""The relay of one TCP connection, with one task for each direction.

Each chunk is written before the next is read, so a slow reader holds back only its own sender. A half-close is
forwarded as such, because the client may still expect a response (etcd's gateway closes both directions). Any ending
other than two half-closes is forwarded as a reset, so that neither side mistakes truncated data for complete data.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

import trio
from trio.abc import HalfCloseableStream

from dualmode import limits
from dualmode.runtime.metrics import Counter

#: SO_LINGER with a timeout of zero makes closing send a reset.
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class Relay:
    """Copies bytes between a client and a remote, and owns both streams. Cancelling `run` resets both."""

    def __init__(
        self, client: HalfCloseableStream, remote: HalfCloseableStream, to_remote: Counter, to_client: Counter
    ) -> None:
        """`to_remote` and `to_client` count bytes and are shared by all relays."""
        self._client = client
        self._remote = remote
        self._to_remote = to_remote
        self._to_client = to_client

    async def run(self) -> None:
        """Relay until both directions have ended or either side fails, and then close both streams."""
        is_complete = False
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy, self._client, self._remote, self._to_remote)
                nursery.start_soon(_copy, self._remote, self._client, self._to_client)
            is_complete = True
        except* (trio.BrokenResourceError, OSError):
            pass  # one side failed; the other is reset below
        finally:
            if not is_complete:
                _reset_on_close(self._client)
                _reset_on_close(self._remote)
            try:
                await trio.aclose_forcefully(self._client)
            finally:  # closing the first stream raises if this task is cancelled
                await trio.aclose_forcefully(self._remote)


async def _copy(source: HalfCloseableStream, target: HalfCloseableStream, counted: Counter) -> None:
    while data := await source.receive_some(limits.RECEIVE_BYTES):
        counted.value += len(data)
        await target.send_all(data)
    await target.send_eof()


def _reset_on_close(stream: HalfCloseableStream) -> None:
    if isinstance(stream, trio.SocketStream) and stream.socket.family != socket.AF_UNIX:
        with suppress(OSError):  # Sandboxes may refuse it, and so does macOS once the peer has reset the connection.
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
