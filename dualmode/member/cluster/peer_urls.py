"""Validate, compare and resolve peer URLs.

Every etcd member must be able to parse the URLs that a client gives a member. One that cannot crashes, and crashes
again at every start, because the URL is in the log.

--initial-cluster must list a member with the URLs that it advertises, which is checked with etcd's messages. A mismatch
would otherwise show late: the member runs, but its peers connect to the wrong address.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import trio

from dualmode import errors
from dualmode.errors import StartError
from dualmode.runtime import log
from dualmode.urls import Url, decode_zone, is_loopback, parse_url

#: A host character in a Go URL. Non-ASCII bytes may be percent-encoded, a percent sign must be, and nothing else may.
_NAME: Final = r"(?:[^\x00-\x7f]|[\w.~!$&'()*+,;=<>\"-]|%25|%[89A-Fa-f][0-9A-Fa-f])"
_HOST: Final = re.compile(_NAME + "+")
#: A zone follows an encoded percent sign.
_IPV6: Final = re.compile(rf"[0-9A-Fa-f:.]+(?:%25{_NAME}+)?")
#: The text after `unix://`. Go parses everything before the first slash as a host.
_SOCKET: Final = re.compile(rf"(?:{_NAME}*(?::[0-9]*)?)(?:/(?:[^%\x00-\x1f\x7f]|%[0-9A-Fa-f]{{2}})*)?")
#: etcd 3.4 also requires a port in a `unix://` URL.
_OLD_SOCKET: Final = re.compile(rf"{_NAME}*:[0-9]*")

#: Returns the TCP addresses of a host and port.
Resolve = Callable[[str, int], Awaitable[set[tuple[str, int]]]]

_log = log.get("member")


def normalize(urls: Sequence[str], has_old_members: bool) -> list[str]:
    """Return `urls` in normalized form, or raise BAD_MEMBER_URLS. `has_old_members` applies etcd 3.4's rules."""
    try:
        parsed = [parse_url(url) for url in urls]
    except ValueError:
        raise errors.BAD_MEMBER_URLS from None
    if not parsed or not all(_is_parsable_by_go(url, has_old_members) for url in parsed):
        raise errors.BAD_MEMBER_URLS
    return [str(url) for url in parsed]


def _is_parsable_by_go(url: Url, has_old_members: bool) -> bool:
    if url.is_unix:
        pattern, text = _OLD_SOCKET if has_old_members else _SOCKET, url.path
    else:
        pattern, text = _IPV6 if ":" in url.host else _HOST, url.host
    return pattern.fullmatch(text) is not None


def initial_urls_of(name: str, initial_cluster: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """Return the URLs of the member `name` in --initial-cluster. Raises StartError if it is not listed."""
    if name in initial_cluster:
        return initial_cluster[name]
    raise StartError(
        f'couldn\'t find local name "{name}" in the initial cluster configuration: it has '
        f"{', '.join(sorted(initial_cluster))}, and --name has to be one of them"
    )


def describe_mismatch(name: str, listed: Sequence[str], advertised: Sequence[str]) -> str:
    """Describe how the listed and the advertised URLs of the member `name` differ; return "" if they agree."""
    missing = [f"{name}={url}" for url in sorted(listed) if url not in advertised]
    if missing:
        text = (
            f"--initial-cluster has {','.join(missing)} but missing from "
            f"--initial-advertise-peer-urls={','.join(sorted(advertised))}"
        )
        if set(advertised) < set(listed):
            text += (
                f": if another member is named {name}, give this one a unique --name and list it in --initial-cluster"
            )
        return text
    unknown = [url for url in sorted(advertised) if url not in listed]
    if unknown:
        return (
            f"--initial-advertise-peer-urls has {','.join(unknown)} but missing from "
            f"--initial-cluster={','.join(f'{name}={url}' for url in sorted(listed))}"
        )
    return ""


async def resolve_host(host: str, port: int) -> set[tuple[str, int]]:
    """Return the TCP addresses of `host` and `port`; none if the name cannot be resolved."""
    try:
        return await look_up_host(host, port)
    except (OSError, UnicodeError):
        return set()


async def look_up_host(host: str, port: int) -> set[tuple[str, int]]:
    """Return the TCP addresses of `host` and `port`. Raises `OSError` or `UnicodeError`."""
    found = await trio.socket.getaddrinfo(decode_zone(host), port, type=socket.SOCK_STREAM)
    _, percent, zone = host.partition("%")  # A link-local address cannot be reached without its zone.
    return {(str(address[0]) + percent + zone, int(address[1])) for *_, address in found}


async def warn_if_not_listening(
    registered: Sequence[str], advertised: Sequence[Url], listening: Sequence[Url], resolve: Resolve = resolve_host
) -> None:
    """Log a warning for each of a member's `registered` peer URLs that leads to none of its listeners."""
    for text in await unserved_urls(registered, advertised, listening, resolve):
        _log.warning(
            "this member does not listen on its registered peer URL, so its peers cannot reach it; "
            "correct --listen-peer-urls, or register another URL with `member update`",
            registered=text,
            listen_peer_urls=",".join(map(str, listening)),
        )


async def unserved_urls(
    registered: Sequence[str], advertised: Sequence[Url], listening: Sequence[Url], resolve: Resolve = resolve_host
) -> list[str]:
    """Return those of a member's `registered` peer URLs that lead to none of its listeners.

    A URL that the operator still advertises may be forwarded to a listener, unless all of those are on loopback.
    Unix sockets and names that do not resolve are not checked.
    """
    bound = [
        (url, host) for url in listening if not url.is_unix for host, _ in await resolve(url.host or "::", url.port)
    ]
    unserved = []
    for text in registered:
        try:
            url = parse_url(text)
        except ValueError:  # etcd admits URLs that it cannot listen on
            continue
        hosts = set() if url.is_unix else {host for host, _ in await resolve(url.host, url.port)}
        is_served = any(
            (own.scheme, own.port) == (url.scheme, url.port)
            and (host in hosts or ipaddress.ip_address(host).is_unspecified)
            for own, host in bound
        )
        may_be_forwarded = url in advertised and (
            any(map(is_loopback, hosts)) or not all(is_loopback(host) for _, host in bound)
        )
        if hosts and not is_served and not may_be_forwarded:
            unserved.append(text)
    return unserved
