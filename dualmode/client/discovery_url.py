"""Does: asks a discovery URL (`--discovery`) which members have registered there, as etcd's v2 discovery has them.

The URL is a folder of some etcd's v2 keys, one for each new cluster: `_config/size` says how many members it has, and
each of them has left a key there with its peer URLs. Who came when the cluster was full is no member.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import trio

from dualmode import limits
from dualmode.errors import PeerError, reason_of
from dualmode.runtime.lazy_imports import lazily
from dualmode.urls import Url, parse_url

if TYPE_CHECKING:
    import httpx
else:
    httpx = lazily("httpx")

#: As `registered_peers`.
AskRegistry = Callable[[str], Awaitable[list[Url]]]


async def registered_peers(url: str) -> list[Url]:
    """Peer URLs of the members that have registered so far. Raises PeerError when there is no such registry."""
    try:
        with trio.fail_after(limits.CONNECT_TIMEOUT_SECONDS):
            context = ssl.create_default_context() if url.startswith("https:") else False
            async with httpx.AsyncClient(verify=context, timeout=None, trust_env=False) as client:
                size, members = [await _node(client, f"{url.rstrip('/')}{place}") for place in ("/_config/size", "")]
    except trio.TooSlowError:
        raise PeerError(f"no answer within {limits.CONNECT_TIMEOUT_SECONDS:g} s") from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
        raise PeerError(reason_of(error)) from None
    try:
        return peers_in(size, members)
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        raise PeerError(f"it holds no cluster: {error!r}") from None


async def _node(client: httpx.AsyncClient, url: str) -> Any:
    answer = await client.get(url)
    if answer.status_code != 200:
        raise PeerError(f"{answer.status_code} {answer.text.strip()[:200]}")
    try:
        return answer.json()["node"]
    except (ValueError, KeyError, TypeError):
        raise PeerError("it is no discovery URL: the answer is none of etcd's v2 keys") from None


def peers_in(size: Any, members: Any) -> list[Url]:
    """Of the first that came. A member says `name=url,name=url`."""
    registered = sorted(members.get("nodes", ()), key=lambda node: node["createdIndex"])[: int(size["value"])]
    return [parse_url(part.partition("=")[2]) for node in registered for part in node["value"].split(",")]
