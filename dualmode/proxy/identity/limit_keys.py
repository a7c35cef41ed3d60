"""The key under which a proxy counts a call toward a rate limit.

The key is the user if the proxy has verified it, by seeing the login or through the client's certificate. Otherwise it
is the client's address. An unverified claim is ignored, so that no client can use up another's allowance.

A proxy does not know the users' roles, so it exempts only the user named root. Its workers all know the same users.
"""

from __future__ import annotations

from collections.abc import Callable

from dualmode.http.routing import PeerIdentity
from dualmode.proxy.identity.logins import Logins
from dualmode.rpc.calls import Metadata
from dualmode.throttling.clients import Clients


class ProxyLimitKeys:
    """A `throttling.guard.NameOf` for proxies. `user_of` returns the user of a call's token, if it is known."""

    def __init__(self, clients: Clients, user_of: Callable[[Metadata], str | None], logins: Logins | None) -> None:
        self._clients = clients
        self._user_of = user_of
        self._logins = logins

    def __call__(self, metadata: Metadata, peer: PeerIdentity) -> str | None:
        user = known_user(self._user_of, self._logins, metadata, peer)
        return self._clients.address(peer) if user is None else self._clients.user(user)


def known_user(
    user_of: Callable[[Metadata], str | None], logins: Logins | None, metadata: Metadata, peer: PeerIdentity
) -> str | None:
    """Return the user of a call if the proxy saw its token issued or has credentials for its certificate."""
    if metadata.token is not None:
        return user_of(metadata)
    name = peer.common_name
    return name if name and logins is not None and logins.knows(name) else None
