"""Accounting of the memory that the calls of each connection hold."""

from __future__ import annotations

from dualmode.http.routing import PeerIdentity


class ConnectionBudget:
    """A limit on bytes per connection. All Unix socket clients count as one connection."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._held_bytes: dict[str, int] = {}

    def try_change(self, peer: PeerIdentity, change_bytes: int) -> bool:
        """Charge or refund bytes, and return True. Return False without charging if that would exceed the limit."""
        held_bytes = self._held_bytes.get(peer.address, 0) + change_bytes
        if held_bytes > self._limit_bytes:
            return False
        if held_bytes:
            self._held_bytes[peer.address] = held_bytes
        else:
            self._held_bytes.pop(peer.address, None)
        return True
