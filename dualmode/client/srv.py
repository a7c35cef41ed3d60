"""Service discovery through DNS SRV records (RFC 2782)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from dualmode.errors import PeerError
from dualmode.urls import Url


class SrvRecord(NamedTuple):
    """An SRV record. Lower priorities are tried first, and the weight distributes load within a priority."""

    host: str
    port: int
    priority: int
    weight: int


#: Maps a service name to (host, port) pairs, in the order in which to try them.
Lookup = Callable[[str], Awaitable[list[tuple[str, int]]]]
#: Maps a service name to its complete records.
RecordLookup = Callable[[str], Awaitable[list[SrvRecord]]]


async def look_up_records(name: str) -> list[SrvRecord]:
    """Return the records of a service such as `_etcd-server._tcp.example.org`, by priority and weight.

    Raises PeerError if the query fails.
    """
    import dns.asyncresolver  # slow to import, and few configurations need it
    import dns.exception

    try:
        response = await dns.asyncresolver.resolve(name, "SRV")
    except dns.exception.DNSException as error:
        raise PeerError(f"error querying DNS SRV records for {name}: {error}") from None
    records = [
        SrvRecord(record.target.to_text(omit_final_dot=True), record.port, record.priority, record.weight)
        for record in response
    ]
    return sorted(records, key=lambda record: (record.priority, -record.weight))


async def look_up(name: str) -> list[tuple[str, int]]:
    """Return the (host, port) pairs of a service, by priority and weight. Raises PeerError."""
    return [(record.host, record.port) for record in await look_up_records(name)]


def service_name(service: str, suffix: str, domain: str) -> str:
    """Return etcd's SRV name for a service. The optional suffix distinguishes clusters in one domain."""
    return f"_{service}{'-' + suffix if suffix else ''}._tcp.{domain}"


async def look_up_client_urls(
    domain: str, suffix: str, allows_plaintext: bool, lookup: RecordLookup
) -> list[tuple[Url, SrvRecord]]:
    """Return a cluster's client URLs with their records, those with TLS first. Raises PeerError if there are none."""
    found: list[tuple[Url, SrvRecord]] = []
    problems: list[str] = []
    services = [("etcd-client-ssl", "https")]
    if allows_plaintext:
        services.append(("etcd-client", "http"))
    for service, scheme in services:
        try:
            records = await lookup(service_name(service, suffix, domain))
        except PeerError as error:
            problems.append(str(error))
        else:
            found += [(Url(scheme, record.host, record.port), record) for record in records]
    if not found:
        hint = "" if allows_plaintext else " (--insecure-discovery also accepts records for plain HTTP)"
        raise PeerError("; ".join(problems or [f"no SRV records for {domain}"]) + hint)
    return found
