"""Decides: whether a certificate is for the address from which it is shown, as etcd has it for other members.

One that names neither a host nor an address is good anywhere. An address in it settles the matter. Else it hangs on its
host names: one of them has to be a name of the caller's address, or lead there, by the word of DNS. `*.example.org`
stands for every name that ends so, however many labels are in front, and leads nowhere itself.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import trio

from dualmode.errors import PeerError

#: Threads that may wait for DNS: where it does not answer, callers try again and again, and others need threads too.
_THREADS: Final = 4

#: From an address to its names, from a name to its addresses. Both block; nothing is found where there is none.
Lookup = Callable[[str], Sequence[str]]


def names_to_verify(certificate: Mapping[str, Any], host: str) -> tuple[str, ...]:
    """The host names on which it hangs whether a caller from `host` may show this certificate (`getpeercert()` of it);
    none when nothing has to be asked. Raises PeerError when it may not."""
    named: Sequence[tuple[str, str]] = certificate.get("subjectAltName", ())
    names = tuple(value for kind, value in named if kind == "DNS")
    addresses = [value.strip() for kind, value in named if kind == "IP Address"]
    if _plain(host) in map(_plain, addresses):
        return ()
    if addresses and not names:
        raise PeerError(refusal(host, addresses))
    return names


def is_one_of(names: Iterable[str], found: Iterable[str]) -> bool:
    """Whether one of the names that an address has is among those of its certificate."""
    patterns = [name.lower().removesuffix(".") for name in names]
    for name in (one.lower().removesuffix(".") for one in found):
        if name in patterns or any(one.startswith("*.") and name.endswith(one[1:]) for one in patterns):
            return True
    return False


def leads_to(host: str, addresses: Iterable[str]) -> bool:
    """Whether the addresses of a name include the caller's."""
    return _plain(host) in map(_plain, addresses)


def refusal(host: str, owners: Iterable[str]) -> str:
    """What the log says of a caller from elsewhere."""
    return (
        f"TLS: the certificate is for {', '.join(owners)}, but the peer connects from {host}; issue one for that "
        "address, or set --peer-skip-client-san-verification here"
    )


def _plain(address: str) -> str:
    """One text for each address: a socket for both versions of IP writes those of the older one as ::ffff:10.0.0.1."""
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return address
    return str(getattr(found, "ipv4_mapped", None) or found)


def names_of(address: str) -> Sequence[str]:
    """As the system's resolver has them, /etc/hosts included."""
    try:
        name, others, _ = socket.gethostbyaddr(address)
    except OSError:
        return ()
    return (name, *others)


def addresses_of(name: str) -> Sequence[str]:
    """The same the other way round."""
    try:
        return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        return ()


class PeerNameVerifier:
    """Of one kind of listener."""

    def __init__(self, names: Lookup = names_of, addresses: Lookup = addresses_of) -> None:
        self._names = names
        self._addresses = addresses
        self._threads = trio.CapacityLimiter(_THREADS)

    async def check(self, host: str, names: Sequence[str]) -> None:
        """Raises PeerError when none of the names belongs to the address `host`."""
        is_theirs = await trio.to_thread.run_sync(
            self._is_any_of, host, names, limiter=self._threads, abandon_on_cancel=True
        )
        if not is_theirs:
            raise PeerError(refusal(host, names))

    def _is_any_of(self, host: str, names: Sequence[str]) -> bool:
        if is_one_of(names, self._names(host)):
            return True
        return any(leads_to(host, self._addresses(name)) for name in names if not name.startswith("*."))
