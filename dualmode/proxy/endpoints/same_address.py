"""Comparison of URLs by their resolved addresses.

The proxy uses it to detect an endpoint that is its own listener, and to check that a member advertises the address at
which it was reached. A wildcard listener matches every local address.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import trio

from dualmode.errors import StartError
from dualmode.urls import Url

#: The signature of `trio.socket.getaddrinfo`.
Resolve = Callable[..., Awaitable[Iterable[tuple[Any, ...]]]]


async def refuse_loops(
    endpoints: Iterable[Url], listen_urls: Iterable[Url], resolve: Resolve = trio.socket.getaddrinfo
) -> None:
    """Raise StartError if an endpoint is one of `listen_urls`. An endpoint whose name does not resolve is accepted."""
    own = list(listen_urls)
    for endpoint in endpoints:
        for listener in own:
            if await _is_same(endpoint, listener, resolve):
                raise StartError(f"endpoint {endpoint} is this proxy's own listen address ({listener})")


async def addresses_of(url: Url, resolve: Resolve = trio.socket.getaddrinfo) -> list[str]:
    """Return one string per resolved address of `url`, without the scheme. URLs of the same server share a string."""
    if url.is_unix:
        return [url.path]
    return [f"{address} {url.port}" for address in await _addresses(url, resolve) or {url.host.lower()}]


async def _is_same(endpoint: Url, listener: Url, resolve: Resolve) -> bool:
    if endpoint.is_unix or listener.is_unix:
        return endpoint.address == listener.address and endpoint.is_unix == listener.is_unix
    if endpoint.port != listener.port:
        return False
    endpoint_addresses, listener_addresses = await _addresses(endpoint, resolve), await _addresses(listener, resolve)
    if endpoint_addresses & listener_addresses:
        return True
    return any(ipaddress.ip_address(address).is_unspecified for address in listener_addresses) and any(
        map(_is_local, endpoint_addresses)
    )


async def _addresses(url: Url, resolve: Resolve) -> set[str]:
    try:
        found = await resolve(url.socket_host, url.port, type=socket.SOCK_STREAM)
    except OSError:
        return set()
    return {str(address[0]).partition("%")[0] for _, _, _, _, address in found}


def _is_local(address: str) -> bool:
    """Return whether `address` belongs to this machine, by trying to bind it."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True
