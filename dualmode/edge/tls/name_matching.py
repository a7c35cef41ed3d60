"""Match a host against the names and addresses of a certificate, by the rules of Go's `crypto/x509`."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Final

_LABEL: Final = r"[a-z0-9_][a-z0-9_-]*"
_HOST_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*", re.ASCII | re.IGNORECASE)


def normalized_address(host: str) -> str | None:
    """Return the canonical text of an IP address without its zone, or None if `host` is not one.

    An IPv4-mapped address such as ::ffff:10.0.0.1 equals its IPv4 address.
    """
    try:
        address = ipaddress.ip_address(host.strip().removeprefix("[").removesuffix("]").partition("%")[0])
    except ValueError:
        return None
    return str(getattr(address, "ipv4_mapped", None) or address)


def is_valid_for(host: str, names: Iterable[str], addresses: Iterable[str]) -> bool:
    """Return whether a certificate for the DNS `names` and the IP `addresses` is valid for `host`."""
    if address := normalized_address(host):
        return address in map(normalized_address, addresses)
    return any(_matches(name, host) for name in names)


def _matches(pattern: str, host: str) -> bool:
    """Match a host name without regard to ASCII case. `*` stands for exactly the first label."""
    if not (host.isascii() and pattern.isascii() and host.strip(".")):
        return False
    pattern, host = pattern.lower(), host.lower()
    name = host.removesuffix(".")
    if not _HOST_NAME.fullmatch(name):
        return pattern == host
    return pattern in (host, name) or ("." in name and pattern == "*." + name.partition(".")[2])
