"""The host whitelist and CORS rules for HTTP requests, modelled on etcd's access controller.

They do not apply to gRPC calls, which browsers cannot make.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.http.interface import Pairs, RequestHead
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.gateway.json_paths import READING_PLACES
from dualmode.rpc.gateway.websocket_handshake import is_cross_origin, wants_websocket
from dualmode.rpc.resolved_paths import resolved
from dualmode.runtime.frozen import frozen

_ANY: Final = "*"
#: The paths where a request can modify data: the JSON gateway, and the v2 API that etcd members before 3.6 may serve
#: behind a proxy.
_GATEWAY: Final = b"/v3"
_OLD_API: Final = b"/v2/"

_METHODS: Final = (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE")
_HEADERS: Final = (b"access-control-allow-headers", b"accept, content-type, authorization")

#: The gateway paths that a cross-site page may use without --cors: reads and logins. Such a page can send a request to
#: any address that the browser can reach, including this server.
_HARMLESS: Final = READING_PLACES | {b"/auth/authenticate"}
_OTHER_SITE: Final = (
    "Cross-origin requests may not modify data. To allow this one, add its origin to --cors (--cors=* allows all).\n"
)

_UNKNOWN_HOST: Final = (
    "The host name of this request is not allowed. This check keeps web pages from "
    "reaching the server through DNS rebinding (CVE-2018-5702). Use TLS, or add the name to --host-whitelist.\n"
)


@frozen
class Refusal:
    """The response to a request that is not allowed."""

    status: int
    text: str


def host_of(authority: bytes) -> str:
    """Return the lower-case host of a Host header. If it has a port, remove that and any IPv6 brackets."""
    text = authority.decode("latin-1").lower()
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdigit() or (":" in host and not host.endswith("]")):
        return text
    return host.removeprefix("[").removesuffix("]")


def _is_of_another_site(head: RequestHead) -> bool:
    """Return whether a browser sent the request for a page of another site.

    Scripts cannot forge these headers, and other programs do not send them. Over plain HTTP, browsers send only
    `Origin`.
    """
    site, origin = head.get(b"sec-fetch-site"), head.get(b"origin")
    if site is not None or origin is None:
        return site == b"cross-site"
    return host_of(origin.rpartition(b"//")[2]) != host_of(head.authority)


def _is_change_from_elsewhere(head: RequestHead) -> bool:
    if not _is_of_another_site(head):
        return False
    if head.method in (b"GET", b"HEAD", b"OPTIONS") and not wants_websocket(head):
        return False
    path = resolved(head.path)  # a proxy cannot know how the member will normalize the path
    place = b"/" + path[1:].partition(b"/")[2]
    is_in_gateway = path.startswith(_GATEWAY) and b"/" in place[1:]
    return path.startswith(_OLD_API) or (is_in_gateway and place not in _HARMLESS)


class AccessRules:
    """The rules set by `--host-whitelist` and `--cors`.

    "*" allows everything. So does an empty list, except that cross-site pages may modify data only if `--cors` allows
    them.
    """

    def __init__(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        self._hosts = frozenset(host.lower() for host in hosts)
        self._origins = frozenset(origins)

    def refusal(self, head: RequestHead, peer: PeerIdentity) -> Refusal | None:
        """Return the refusal for a request, or None if it is allowed.

        The host whitelist applies only without TLS, because with TLS the browser verifies the name.
        """
        if not self._names(head.get(b"origin")) and _is_change_from_elsewhere(head):
            return Refusal(403, _OTHER_SITE)
        if not peer.is_tls and not self._knows(head.authority):
            return Refusal(421, _UNKNOWN_HOST)
        return None

    def is_untrusted_page(self, head: RequestHead) -> bool:
        """Return whether a browser sent the request for a page that is neither this server's nor in `--cors`."""
        is_own = not is_cross_origin(head) or head.get(b"sec-fetch-site") == b"same-origin"
        return not (is_own or self._names(head.get(b"origin")))

    def _names(self, origin: bytes | None) -> bool:
        return _ANY in self._origins or (origin is not None and origin.decode("latin-1") in self._origins)

    def _knows(self, authority: bytes) -> bool:
        return not self._hosts or _ANY in self._hosts or host_of(authority) in self._hosts

    def cors_fields(self, origin: bytes | None) -> Pairs:
        """Return the response headers that let a page from `origin` read the response, or none if it may not."""
        if not self._origins or _ANY in self._origins:
            allowed = b"*"
        elif origin is not None and self._names(origin):
            allowed = origin
        else:
            return ()
        return (_METHODS, (b"access-control-allow-origin", allowed), _HEADERS)
