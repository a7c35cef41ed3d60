"""Deciding whether a client may follow a member list, by the rule in `client/allowed_addresses.py`."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dualmode.client.allowed_addresses import counts, dialable, own_urls
from dualmode.client.status import CallError
from dualmode.errors import Code

if TYPE_CHECKING:
    from dualmode.api import etcdserverpb
    from dualmode.client.core.link import Link
    from dualmode.urls import Url


async def may_follow(
    link: Link, reached: Url, response: etcdserverpb.MemberListResponse, timeout_seconds: float
) -> bool:
    """Return whether `reached` is an address of the server that sent `response`. Raises CallError."""
    # A proxy that lists itself and its fellow proxies gives them no IDs.
    own = own_urls(response) or dialable([url for one in response.members if not one.ID for url in one.clientURLs])
    if reached in own:
        return True
    member_id = response.header.member_id
    peer_urls = dialable([url for one in response.members if member_id == one.ID for url in one.peerURLs])
    results: list[bool] = []
    done = link.start(lambda: link.in_thread(lambda: results.append(_is_own_address(reached, own, peer_urls))))
    if not await done.wait(max(timeout_seconds, 0.0)):
        raise CallError(Code.DEADLINE_EXCEEDED, f"the addresses of the member at {reached} were not resolved in time")
    return any(results)


def _is_own_address(reached: Url, client_urls: Sequence[Url], peer_urls: Sequence[Url]) -> bool:
    """Return whether `reached` is one of a member's client URLs, or their port on its machine. This blocks.

    The second test is wrong only for a proxy that shares both the machine and the port number with the member.
    """
    if counts(_addresses_of(reached), [_addresses_of(url) for url in client_urls]):
        return True
    if reached.is_unix or all(url.is_unix or url.port != reached.port for url in client_urls):
        return False
    hosts = _hosts_of(reached)
    own_hosts = {host for url in (*client_urls, *peer_urls) if not url.is_unix for host in _hosts_of(url)}
    # A member on another machine may advertise a loopback address, so one such address proves nothing.
    is_here = all(map(_is_local, hosts | own_hosts))
    return is_here or any(host in own_hosts and not _is_local(host) for host in hosts)


def _is_local(host: str) -> bool:
    """Return whether an IP address belongs to this machine. Connecting a UDP socket only selects a route."""
    try:
        address = ipaddress.ip_address(host)
        if address.is_loopback:
            return True
        with socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 1))
            return bool(probe.getsockname()[0] == host)
    except (OSError, ValueError):
        return False


def _addresses_of(url: Url) -> list[str]:
    """Return one string per resolved address of `url`. This blocks."""
    return [url.path] if url.is_unix else [f"{host} {url.port}" for host in _hosts_of(url)]


def _hosts_of(url: Url) -> set[str]:
    """Return the IP addresses of `url`, or its host name if that cannot be resolved. This blocks."""
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        return {url.host.lower()}
