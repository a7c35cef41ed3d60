"""Parsing of URL lists, cluster member lists and CORS origins, following etcd's rules."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from dualmode.urls import Url, parse_url

#: A web origin: scheme, host and optional port. Local files and sandboxed pages send "null" instead.
_ORIGIN: Final = re.compile(r"([a-z][a-z0-9+.-]*)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]+)?/?")
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


def parse_urls(text: str) -> tuple[Url, ...]:
    """Parse a comma-separated list of URLs, sorted and deduplicated as in etcd. Empty text gives an empty tuple."""
    if not text.strip():
        return ()
    return tuple(sorted({parse_url(part) for part in text.split(",") if part.strip()}, key=str))


def parse_initial_cluster(text: str) -> dict[str, tuple[Url, ...]]:
    """Parse `name=url,name=url`; a repeated name has several URLs. Raises ValueError if `text` is malformed."""
    members: dict[str, list[Url]] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, url = part.partition("=")
        if not separator or not name or not url:
            raise ValueError(f'invalid member "{part}", expected name=url')
        members.setdefault(name, []).append(parse_url(url))
    return {name: tuple(sorted(set(urls), key=str)) for name, urls in members.items()}


def parse_hosts(text: str) -> tuple[Url, ...]:
    """Parse comma-separated hosts with optional ports into URLs without a scheme, whose port is 0 if it was omitted.

    Raises ValueError if an entry is malformed.
    """
    return tuple(dict.fromkeys(_host(part.strip()) for part in text.split(",") if part.strip()))


def _host(text: str) -> Url:
    address = f"[{text}]" if text.count(":") > 1 and "[" not in text else text
    has_port = ":" in address.rpartition("]")[2]
    try:
        url = parse_url(f"http://{address}" if has_port else f"http://{address}:0")
    except ValueError:
        url = None
    if url is None or not url.host or "=" in text:
        raise ValueError(f'invalid host "{text}", expected HOST or HOST:PORT')
    return url._replace(scheme="")


def is_bindable(url: Url) -> bool:
    """Return whether etcd would listen on `url`: a socket path, `localhost` or an IP address.

    Other host names are excluded because they may resolve to several addresses.
    """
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
    return f"{scheme}://{host}{'' if port == _DEFAULT_PORTS.get(scheme) else port}"
