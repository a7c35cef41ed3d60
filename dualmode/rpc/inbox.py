"""The request messages of a stream: splitting the body, waking the handler, and returning flow-control credit.

Each transport supplies its own splitter, for gRPC frames or for consecutive JSON objects.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import trio

from dualmode.edge.connection import Connection
from dualmode.errors import Code, RpcError, copy_of, fixed_error
from dualmode.http.routing import Link
from dualmode.runtime.memory_budget import Claim
from dualmode.runtime.waking import Signal

#: The number of messages that a handler may receive before it yields to the event loop.
MESSAGES_PER_TURN: Final = 32
#: A handler yields before each message of at least this size.
LARGE_MESSAGE_BYTES: Final = 4 * 1024
_TOO_MANY_PARTIAL: Final = fixed_error(Code.RESOURCE_EXHAUSTED, "grpc: too many unfinished messages on this connection")


class Splitter(Protocol):
    """A parser that extracts messages from a body that arrives in chunks."""

    @property
    def buffered_bytes(self) -> int: ...

    def feed(self, data: bytes) -> None: ...

    def whole(self, data: bytes) -> list[bytes]: ...

    def take(self) -> bytes | None: ...

    def check_end(self) -> None: ...


class Inbox:
    """The request queue of one stream. Only one task may call `receive`.

    The client's window limits how far it can send ahead. Bytes are credited when their message is taken, or when the
    handler is waiting for the rest of that message, whose size the splitter limits.
    """

    __slots__ = (
        "_arrived",
        "_has_ended",
        "_held_bytes",
        "_left",
        "_link",
        "_partial",
        "_splitter",
        "_stream_id",
        "_taken",
        "at_once",
        "failure",
    )

    def __init__(self, link: Link, stream_id: int, splitter: Splitter) -> None:
        self._link: Connection | Link = link
        #: The charge for an unfinished message.
        self._partial: Claim | None = None
        self._stream_id = stream_id
        self._splitter = splitter
        self._has_ended = False
        self._held_bytes = 0
        self._taken = 0
        self._arrived = Signal()
        #: The error that `receive` raises from now on, if any.
        self.failure: RpcError | None = None
        #: If set, it is offered the messages that arrive while `receive` is waiting, and returns how many it handled,
        #: counting from the first. It must not raise.
        self.at_once: Callable[[list[bytes]], int] | None = None
        #: The messages that `at_once` did not handle, oldest first.
        self._left: list[bytes] = []

    def feed(self, data: bytes, flow_bytes: int) -> None:
        """Add body bytes from the connection."""
        if self._offer(data, flow_bytes):
            return
        self._splitter.feed(data)
        self._held_bytes += flow_bytes
        self._wake()

    def _offer(self, data: bytes, flow_bytes: int) -> bool:
        """Offer complete messages to `at_once`. Return False if the data must go through the splitter instead."""
        if self.at_once is None or not self._arrived.is_awaited or self._splitter.buffered_bytes:
            return False
        messages = self._splitter.whole(data)
        if not messages:
            return False
        # Crediting early is safe, because the unhandled messages are at most one read.
        self._link.acknowledge(self._stream_id, flow_bytes)
        answered = self.at_once(messages)
        if answered < len(messages):
            self._left += messages[answered:]
            self._wake()
        return True

    def end(self) -> None:
        """Record that the client has half-closed."""
        self._has_ended = True
        self._wake()

    def fail(self, error: RpcError) -> None:
        """Make `receive` raise `error`."""
        self.failure, self.at_once = error, None
        self._wake()

    def _wake(self) -> None:
        self._arrived.set()

    async def receive(self) -> bytes | None:
        """Wait for and return the next message, or None after the last one. Raises `RpcError`."""
        while True:
            if self.failure is not None:
                raise copy_of(self.failure)
            message = self._left.pop(0) if self._left else self._take()
            if message is not None:
                await self._let_others_run(len(message))
                return message
            if self._has_ended:
                self._splitter.check_end()
                return None
            await self._arrived.wait()

    def _take(self) -> bytes | None:
        try:
            message = self._splitter.take()
            self._hold_partial(self._splitter.buffered_bytes if message is None else 0)
        except RpcError as error:
            self.failure = error
            raise
        still_held = 0 if message is None else min(self._held_bytes, self._splitter.buffered_bytes)
        if self._held_bytes > still_held:
            self._link.acknowledge(self._stream_id, self._held_bytes - still_held)
            self._held_bytes = still_held
        return message

    def _hold_partial(self, size_bytes: int) -> None:
        """Charge the connection for an unfinished message instead of the previous one. Raises `RpcError`."""
        if size_bytes < LARGE_MESSAGE_BYTES:
            size_bytes = 0
        account, claim = self._link.peer.account, self._partial
        if account is None or (claim is None and not size_bytes):
            return
        if claim is None:
            claim = self._partial = account.standing.take(0)
            self._link.hold(self._stream_id, claim)
        if not claim.try_resize(size_bytes):
            raise _TOO_MANY_PARTIAL

    async def _let_others_run(self, size_bytes: int) -> None:
        """Yield periodically, so that a client that sends many messages ahead cannot monopolize the event loop."""
        self._taken += 1
        if self._taken % MESSAGES_PER_TURN == 0 or size_bytes >= LARGE_MESSAGE_BYTES:
            await trio.lowlevel.checkpoint()
