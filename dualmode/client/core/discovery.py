"""Deciding whether a client may follow a member list, by the rule in `client/allowed_addresses.py`."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from dualmode.client.allowed_addresses import counts, dialable, own_urls
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.urls import is_loopback

if TYPE_CHECKING:
    from dualmode.api import etcdserverpb
    from dualmode.client.core.link import DriverLink
    from dualmode.urls import Url


async def may_follow(
    link: DriverLink,
    reached: Url,
    response: etcdserverpb.MemberListResponse,
    timeout_seconds: float,
    *,
    is_proxied: bool,
) -> bool:
    """Return whether the server at `reached`, which sent `response`, advertises that address. Raises CallError.

    An unadvertised address never counts, even on the member's machine and port: not every proxy identifies itself.
    """
    if is_proxied and own_urls(response) and (reached.is_unix or is_loopback(reached.host)):
        return False  # a member that advertises this address means its own machine, not the proxy's
    # A proxy that lists itself and its fellow proxies gives them no IDs.
    own = own_urls(response) or dialable([url for one in response.members if not one.ID for url in one.clientURLs])
    if reached in own:
        return True
    resolved: list[list[str]] = []
    done = link.start(lambda: link.in_thread(lambda: resolved.extend([_addresses_of(url) for url in (reached, *own)])))
    if not await done.wait(max(timeout_seconds, 0.0)):
        raise CallError(Code.DEADLINE_EXCEEDED, f"the addresses of the member at {reached} were not resolved in time")
    return bool(resolved) and counts(resolved[0], resolved[1:])


def _addresses_of(url: Url) -> list[str]:
    """Return one string per resolved address of `url`. This blocks."""
    if url.is_unix:
        return [url.path]
    try:
        hosts = {str(found[4][0]) for found in socket.getaddrinfo(url.socket_host, url.port, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        hosts = {url.host.lower()}
    return [f"{host} {url.port}" for host in hosts]
