"""The check that a peer's certificate matches the address that it connects from, following etcd's rules.

A certificate without host names or addresses is valid from anywhere, and one that lists the peer's address is valid.
Otherwise one of its host names must be a reverse DNS name of the address, or must resolve to it. `*.example.org`
matches reverse names with any number of leading labels, and is never resolved.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import trio

from dualmode.errors import PeerError

#: Threads for DNS lookups. Peers keep retrying while DNS is down, and must not exhaust trio's shared threads.
_THREADS: Final = 4

#: A blocking lookup from an address to its names, or from a name to its addresses. The result may be empty.
Lookup = Callable[[str], Sequence[str]]


def names_to_verify(certificate: Mapping[str, Any], host: str) -> tuple[str, ...]:
    """Return the host names that DNS must confirm for a peer at `host`, or none if it is accepted without DNS.

    `certificate` is in the form of `getpeercert()`. Raises PeerError if it is only for other addresses.
    """
    named: Sequence[tuple[str, str]] = certificate.get("subjectAltName", ())
    names = tuple(value for kind, value in named if kind == "DNS")
    addresses = [value.strip() for kind, value in named if kind == "IP Address"]
    if _plain(host) in map(_plain, addresses):
        return ()
    if addresses and not names:
        raise PeerError(refusal(host, addresses))
    return names


def is_one_of(names: Iterable[str], found: Iterable[str]) -> bool:
    """Return whether any of an address's reverse names, `found`, matches one of a certificate's `names`."""
    patterns = [name.lower().removesuffix(".") for name in names]
    for name in (one.lower().removesuffix(".") for one in found):
        if name in patterns or any(one.startswith("*.") and name.endswith(one[1:]) for one in patterns):
            return True
    return False


def leads_to(host: str, addresses: Iterable[str]) -> bool:
    """Return whether `addresses` include the peer's address `host`."""
    return _plain(host) in map(_plain, addresses)


def refusal(host: str, owners: Iterable[str]) -> str:
    """Return the error message for a peer whose certificate is for `owners` rather than for `host`."""
    return (
        f"TLS: the certificate is for {', '.join(owners)}, but the peer connects from {host}; issue one for that "
        "address, or set --peer-skip-client-san-verification here"
    )


def _plain(address: str) -> str:
    """Normalize an address. A dual-stack socket reports IPv4 addresses in the form ::ffff:10.0.0.1."""
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return address
    return str(getattr(found, "ipv4_mapped", None) or found)


def names_of(address: str) -> Sequence[str]:
    """Return the names of an address according to the system resolver, including /etc/hosts."""
    try:
        name, others, _ = socket.gethostbyaddr(address)
    except OSError:
        return ()
    return (name, *others)


def addresses_of(name: str) -> Sequence[str]:
    """Return the addresses of a name according to the system resolver, including /etc/hosts."""
    try:
        return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        return ()


class PeerNameVerifier:
    """A checker of peer addresses against host names, which runs DNS lookups in threads."""

    def __init__(self, names: Lookup = names_of, addresses: Lookup = addresses_of) -> None:
        self._names = names
        self._addresses = addresses
        self._threads = trio.CapacityLimiter(_THREADS)

    async def check(self, host: str, names: Sequence[str]) -> None:
        """Raise PeerError unless one of `names` belongs to the address `host`."""
        is_theirs = await trio.to_thread.run_sync(
            self._is_any_of, host, names, limiter=self._threads, abandon_on_cancel=True
        )
        if not is_theirs:
            raise PeerError(refusal(host, names))

    def _is_any_of(self, host: str, names: Sequence[str]) -> bool:
        if is_one_of(names, self._names(host)):
            return True
        return any(leads_to(host, self._addresses(name)) for name in names if not name.startswith("*."))
