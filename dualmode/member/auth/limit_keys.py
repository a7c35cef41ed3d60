"""The key under which a member counts a call toward a rate limit: its user, or else its address."""

from __future__ import annotations

from dataclasses import dataclass

from dualmode.http.routing import PeerIdentity
from dualmode.member.auth.call_access import Access
from dualmode.rpc.calls import Metadata
from dualmode.throttling.clients import Clients


@dataclass(frozen=True, slots=True)
class _Call:
    metadata: Metadata
    peer: PeerIdentity


class LimitKeys:
    """The `throttling.guard.NameOf` function of a member."""

    def __init__(self, access: Access, clients: Clients) -> None:
        self._access = access
        self._clients = clients

    def __call__(self, metadata: Metadata, peer: PeerIdentity) -> str | None:
        """Return the key for a call, or None if it is exempt. A call with an invalid token counts under its address."""
        call = _Call(metadata, peer)
        user = self._access.name_of(call)
        if not user:
            return self._clients.address(peer)
        return None if self._access.is_root(call) else self._clients.user(user)
