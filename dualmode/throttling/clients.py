"""The names under which clients' requests are counted, and the clients that are exempt."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from dualmode.http.routing import PeerIdentity

#: Always exempt, so that the operator can work during an overload.
ROOT: Final = "root"
_KNOWN_ADDRESSES: Final = 1024


class Clients:
    """Maps users and addresses to rate limit keys. `unlimited` lists exempt users, addresses and CIDR networks."""

    def __init__(self, unlimited: tuple[str, ...] = ()) -> None:
        self._unlimited = {ROOT, *unlimited}
        self._networks = networks_in(unlimited)
        #: The key of each recently seen host; None if it is exempt.
        self._address = lru_cache(_KNOWN_ADDRESSES)(self._look_up)

    def user(self, name: str) -> str | None:
        """Return the key of an authenticated user, or None if the user is exempt."""
        return None if name in self._unlimited else f"user {name}"

    def address(self, peer: PeerIdentity) -> str | None:
        """Return the key of an anonymous client, or None if it is exempt. All Unix socket clients share one key."""
        return self._address(peer.address.rpartition(":")[0].strip("[]").removeprefix("::ffff:"))

    def _look_up(self, host: str) -> str | None:
        if not host:
            return "the unix socket"
        if self._networks:
            address = ip_address(host.partition("%")[0])
            if any(address in network for network in self._networks):
                return None
        return f"address {host}"


def networks_in(names: tuple[str, ...]) -> list[IPv4Network | IPv6Network]:
    """Return those of `names` that are addresses or networks rather than user names."""
    found = []
    for name in names:
        try:
            found.append(ip_network(name, strict=False))
        except ValueError:
            continue
    return found
