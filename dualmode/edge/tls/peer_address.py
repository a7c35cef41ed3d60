"""The check that a peer's certificate matches the address that it connects from, following etcd's rules.

A certificate without host names or addresses is valid from anywhere, and one that lists the peer's address is valid.
Otherwise one of its host names must be a reverse DNS name of the address, or must resolve to it. `*.example.org`
matches reverse names with any number of leading labels, and is never resolved.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import trio

from dualmode.edge.tls.host_names import alternative_names
from dualmode.edge.tls.name_matching import is_valid_for, normalized_address
from dualmode.errors import PeerError

#: Threads for DNS lookups. Peers keep retrying while DNS is down, and must not exhaust trio's shared threads.
_THREADS: Final = 4
_REVERSE_LOOKUP_SECONDS: Final = 3.0

#: A blocking lookup from an address to its names, or from a name to its addresses. The result may be empty.
Lookup = Callable[[str], Iterable[str]]


def names_to_verify(certificate: Mapping[str, Any], host: str) -> tuple[str, ...]:
    """Return the host names that DNS must confirm for a peer at `host`, or none if it is accepted without DNS.

    `certificate` is in the form of `getpeercert()`. Raises PeerError if it is only for other addresses.
    """
    names = tuple(alternative_names(certificate, "DNS"))
    addresses = alternative_names(certificate, "IP Address")
    if leads_to(host, addresses):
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
    return is_valid_for(host, (), addresses)


def refusal(host: str, owners: Iterable[str]) -> str:
    """Return the error message for a peer whose certificate is for `owners` rather than for `host`."""
    return (
        f"TLS: the certificate is for {', '.join(owners)}, but the peer connects from {host}; if the peer has several "
        "addresses, start it with --feature-gates=SetMemberLocalAddr=true and an IP address in "
        "--initial-advertise-peer-urls; otherwise issue a certificate for that address, or set "
        "--peer-skip-client-san-verification here"
    )


def names_of(address: str) -> Iterator[str]:
    """Yield the names of an address, querying DNS directly only if the caller needs more than the first ones.

    The C library returns only the first line of /etc/hosts or the first PTR record. A pod has one for each Service.
    """
    address = normalized_address(address) or address
    with suppress(OSError):
        yield from names_in_hosts_file(Path("/etc/hosts").read_text(errors="replace"), address)
    try:
        name, aliases, _ = socket.gethostbyaddr(address)
    except OSError:
        return
    yield from (name, *aliases)
    import dns.exception  # Slow to import.
    import dns.resolver

    with suppress(dns.exception.DNSException, OSError, ValueError):
        records = dns.resolver.Resolver().resolve_address(address, lifetime=_REVERSE_LOOKUP_SECONDS)
        yield from [record.target.to_text() for record in records]


def names_in_hosts_file(text: str, address: str) -> list[str]:
    """Return the names on all lines of a hosts file that are for the normalized `address`."""
    lines = (line.partition("#")[0].split() for line in text.splitlines())
    return [name for words in lines if words and normalized_address(words[0]) == address for name in words[1:]]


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
