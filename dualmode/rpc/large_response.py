"""Does: sends an answer piece by piece, no quicker than the client takes it, so that little of it is held here."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol

import trio

from dualmode import limits
from dualmode.errors import Code, RpcError
from dualmode.http.interface import Pairs
from dualmode.http.routing import Link
from dualmode.rpc.calls import Turn
from dualmode.runtime.waking import Signal

if TYPE_CHECKING:
    from dualmode.edge.connection import Connection


#: For a client that takes nothing of its answer. Longer than any network is away for that comes back.
PATIENCE_SECONDS: Final = 60.0

#: A message from this length on leaves in pieces of so many bytes. Shorter ones take a millisecond or less.
LONG_MESSAGE_BYTES: Final = 1024 * 1024
_PIECE_BYTES: Final = 256 * 1024

UNREAD: Final = RpcError(Code.RESOURCE_EXHAUSTED, "etcdserver: the client is not reading its response")


@contextmanager
def patience(seconds: float = PATIENCE_SECONDS) -> Iterator[None]:
    """Raises `UNREAD` when what is awaited in it, for a client to take something, takes longer."""
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise UNREAD


class LongBody(Protocol):
    """How one carrier says a long answer."""

    def start(self) -> None:
        """The answer begins."""

    def send(self, piece: bytes) -> None:
        """The next bytes of the message."""

    def end(self, error: RpcError | None) -> None:
        """It is over; with an error it stays incomplete."""


def cut(message: bytes) -> Iterator[bytes]:
    """A message that is here as a whole, in pieces."""
    for start in range(0, len(message), _PIECE_BYTES):
        yield message[start : start + _PIECE_BYTES]


class LargeResponse:
    """One of them: the Sink of its stream while it is sent."""

    __slots__ = ("_drained", "_link", "_patience_seconds", "_scope", "_stream_id", "is_gone")

    def __init__(self, link: Connection | Link, stream_id: int, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._link = link
        self._patience_seconds = patience_seconds
        self._stream_id = stream_id
        self._drained = Signal()
        self._scope = trio.CancelScope()
        #: The client is.
        self.is_gone = False

    async def send(self, body: LongBody, pieces: Iterator[bytes], turn: Turn) -> None:
        """Returns when all is sent, or the client is gone."""
        link, stream_id = self._link, self._stream_id
        link.attach(stream_id, self)
        with self._scope:
            body.start()
            for piece in pieces:
                if piece:
                    body.send(piece)
                if link.unsent_bytes(stream_id) > limits.STREAM_UNSENT_BYTES:
                    await self._wait_for_room()
                await turn()

    async def _wait_for_room(self) -> None:
        """Raises `UNREAD` when the client takes nothing for too long: others wait for the place.

        To be woken is no sign that it has: bytes that go on from the queue of the stream to that of the socket are as
        many as before.
        """
        link, stream_id = self._link, self._stream_id
        unsent_bytes = link.unsent_bytes(stream_id)
        end = trio.current_time() + self._patience_seconds
        while unsent_bytes > limits.STREAM_UNSENT_BYTES:
            with trio.move_on_at(end) as scope:
                await self._drained.wait()
            left_bytes = link.unsent_bytes(stream_id)
            if left_bytes < unsent_bytes:
                unsent_bytes = left_bytes
                end = trio.current_time() + self._patience_seconds
            elif scope.cancelled_caught:
                raise UNREAD

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """See routing.Sink. The request is here as a whole."""

    def on_end(self, trailers: Pairs) -> None:
        """See routing.Sink. The same."""

    def on_drained(self) -> None:
        self._drained.set()

    def on_reset(self, error_code: int) -> None:
        self.is_gone = True
        self._scope.cancel()
