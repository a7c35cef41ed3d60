"""A limit on the bytes of each connection's large writes, from their proposal until their outcome."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.errors import RpcError
from dualmode.rpc.calls import Reply, ReplyAround
from dualmode.rpc.connection_budget import ConnectionBudget
from dualmode.rpc.local_calls import LOCAL

#: Several seconds of a disk's throughput, so writes beyond it would be likely to time out anyway.
WAITING_WRITE_BYTES: Final = 512 * 1024 * 1024


class LargeWrites:
    """The bytes that each connection has proposed. A cancelled write counts until the replica lets go of it."""

    def __init__(self, limit_bytes: int = WAITING_WRITE_BYTES) -> None:
        self._budget = ConnectionBudget(limit_bytes)

    def charge(self, reply: Reply, size_bytes: int) -> Reply | None:
        """Charge the connection that awaits `reply`, and return a reply that refunds it, or None at the limit."""
        call = reply.client
        peer = LOCAL if call is None else call.peer
        if not self._budget.try_change(peer, size_bytes):
            return None
        return _Refunding(reply, lambda: self._budget.try_change(peer, -size_bytes))


class _Refunding(ReplyAround):
    """A reply that calls `refund` at its outcome."""

    def __init__(self, reply: Reply, refund: Callable[[], object]) -> None:
        super().__init__(reply)
        self._refund = refund

    def reply(self, message: bytes) -> None:
        self._refund()
        self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._refund()
        self._reply.fail(error)
