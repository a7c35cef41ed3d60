"""The choice of the source address for connections to peers (etcd's feature gate `SetMemberLocalAddr`).

On a machine with several addresses, the routing table would choose. Peers check a member's certificate against its
source address, and firewalls may filter on it, so the member uses the address that it advertises.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from dualmode.urls import Url


def local_address(advertised: Iterable[Url]) -> str | None:
    """Return the first advertised IP address that is neither loopback nor unspecified, or None."""
    for url in advertised:
        try:
            address = ipaddress.ip_address(url.host)
        except ValueError:
            continue
        if not address.is_loopback and not address.is_unspecified:
            return str(address)
    return None
