"""Decides: lists of URLs and of members as options hold them, and which URLs can be bound, by etcd's rules."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from dualmode.urls import Url, parse_url

#: What browsers call the site of a page; that of a file or a sandbox is "null".
_ORIGIN: Final = re.compile(r"([a-z][a-z0-9+.-]*)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]+)?/?")
_USUAL_PORTS: Final = {"http": ":80", "https": ":443"}


def parse_urls(text: str) -> tuple[Url, ...]:
    """A comma-separated list: sorted, every URL once, as etcd keeps it. Empty text is an empty list."""
    if not text.strip():
        return ()
    return tuple(sorted({parse_url(part) for part in text.split(",") if part.strip()}, key=str))


def parse_initial_cluster(text: str) -> dict[str, tuple[Url, ...]]:
    """`name=url,name=url`, where a name that repeats has several URLs. Raises ValueError."""
    members: dict[str, list[Url]] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, url = part.partition("=")
        if not separator or not name or not url:
            raise ValueError(f'invalid member "{part}", expected name=url')
        members.setdefault(name, []).append(parse_url(url))
    return {name: tuple(sorted(set(urls), key=str)) for name, urls in members.items()}


def is_bindable(url: Url) -> bool:
    """Whether etcd would bind to it: a socket path, `localhost`, or an IP address. Names may stand for several
    addresses, and which one would be bound is nothing to guess."""
    if url.is_unix or url.host == "localhost":
        return True
    try:
        ipaddress.ip_address(url.host.partition("%")[0])
    except ValueError:
        return False
    return True


def parse_origins(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of origins into the spelling that browsers send, since they are compared as text.

    An entry that is not an origin is kept unchanged, as etcd does. It matches no request.
    """
    return tuple(dict.fromkeys(_origin(part.strip()) for part in text.split(",") if part.strip()))


def is_origin(text: str) -> bool:
    """Return whether `text` is `*` or an origin that a browser can send."""
    return text.lower() in ("*", "null") or _ORIGIN.fullmatch(text.lower()) is not None


def _origin(text: str) -> str:
    found = _ORIGIN.fullmatch(text.lower())
    if found is None:
        return text.lower() if is_origin(text) else text
    scheme, host, port = found.groups(default="")
    return f"{scheme}://{host}{'' if port == _USUAL_PORTS.get(scheme) else port}"
