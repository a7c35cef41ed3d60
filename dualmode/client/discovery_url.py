"""Lookup of the members that have registered at an etcd v2 discovery URL (`--discovery`).

The URL is a directory of v2 keys. `_config/size` holds the cluster size, and each member has added a key with its peer
URLs. Registrations beyond that size are not members.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import trio

from dualmode import limits
from dualmode.errors import PeerError, reason_of
from dualmode.http.httpx_clients import new_client
from dualmode.runtime.lazy_imports import lazily
from dualmode.urls import Url, parse_url

if TYPE_CHECKING:
    import httpx
else:
    httpx = lazily("httpx")

#: The signature of `registered_peers`.
RegistryQuery = Callable[[str], Awaitable[list[Url]]]


async def registered_peers(url: str) -> list[Url]:
    """Return the peer URLs of the members registered so far. Raises PeerError if the URL cannot be used."""
    try:
        with trio.fail_after(limits.CONNECT_TIMEOUT_SECONDS):
            context = ssl.create_default_context() if url.startswith("https:") else False
            async with new_client(context) as client:
                size, members = [await _node(client, f"{url.rstrip('/')}{place}") for place in ("/_config/size", "")]
    except trio.TooSlowError:
        raise PeerError(f"no response within {limits.CONNECT_TIMEOUT_SECONDS:g} s") from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
        raise PeerError(reason_of(error)) from None
    try:
        return peers_in(size, members)
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        raise PeerError(f"the discovery URL does not describe a cluster: {error!r}") from None


async def _node(client: httpx.AsyncClient, url: str) -> Any:
    response = await client.get(url)
    if response.status_code != 200:
        raise PeerError(f"{response.status_code} {response.text.strip()[:200]}")
    try:
        return response.json()["node"]
    except (ValueError, KeyError, TypeError):
        raise PeerError("not a discovery URL: the response is not an etcd v2 key") from None


def peers_in(size: Any, members: Any) -> list[Url]:
    """Return the peer URLs of the first `size` registrations, each of the form `name=url,name=url`."""
    registered = sorted(members.get("nodes", ()), key=lambda node: node["createdIndex"])[: int(size["value"])]
    return [parse_url(part.partition("=")[2]) for node in registered for part in node["value"].split(",")]
