"""Decides: who may use the plain HTTP side: the host whitelist and CORS, as etcd's access controller has them.

gRPC calls are not asked: browsers cannot make them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from dualmode.http.interface import Pairs, RequestHead
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.gateway.json_paths import READING_PLACES
from dualmode.rpc.gateway.websocket_handshake import wants_websocket
from dualmode.rpc.resolved_paths import resolved

_ANY: Final = "*"
#: Where a request may change something: in the folders of the JSON gateway, as in /v3/kv/put; and below the API that
#: members before 3.6 have behind a proxy.
_GATEWAY: Final = b"/v3"
_OLD_API: Final = b"/v2/"

_METHODS: Final = (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE")
_HEADERS: Final = (b"access-control-allow-headers", b"accept, content-type, authorization")

#: What a page of another site may ask for where --cors does not name it. A form or a script there can send a request to
#: any address that the browser reaches, this server's too. To log in changes nothing.
_HARMLESS: Final = READING_PLACES | {b"/auth/authenticate"}
_OTHER_SITE: Final = (
    "Cross-origin requests may not modify data. To allow this one, add its origin to --cors (--cors=* allows all).\n"
)

_UNKNOWN_HOST: Final = (
    "The host name of this request is not allowed. This check keeps web pages from "
    "reaching the server through DNS rebinding (CVE-2018-5702). Use TLS, or add the name to --host-whitelist.\n"
)


@dataclass(frozen=True, slots=True)
class Refusal:
    """An answer instead of what was asked for."""

    status: int
    text: str


def host_of(authority: bytes) -> str:
    """The name in a Host header: without port, and without the brackets of an IPv6 address that has one. In lower case:
    names mean the same in any."""
    text = authority.decode("latin-1").lower()
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdigit() or (":" in host and not host.endswith("]")):
        return text
    return host.removeprefix("[").removesuffix("]")


def _is_of_another_site(head: RequestHead) -> bool:
    """Browsers say whose page sends a request, and no script can say otherwise; programs say nothing. Over plain HTTP
    they name the origin only."""
    site, origin = head.get(b"sec-fetch-site"), head.get(b"origin")
    if site is not None or origin is None:
        return site == b"cross-site"
    return host_of(origin.rpartition(b"//")[2]) != host_of(head.authority)


def _is_change_from_elsewhere(head: RequestHead) -> bool:
    if not _is_of_another_site(head):
        return False
    if head.method in (b"GET", b"HEAD", b"OPTIONS") and not wants_websocket(head):
        return False
    path = resolved(head.path)  # behind a proxy it is for the member to say what a path means
    place = b"/" + path[1:].partition(b"/")[2]
    is_in_gateway = path.startswith(_GATEWAY) and b"/" in place[1:]
    return path.startswith(_OLD_API) or (is_in_gateway and place not in _HARMLESS)


class AccessRules:
    """Options `--host-whitelist` and `--cors`. "*" allows everything, and so does an empty list, but for one thing:
    pages of other sites change nothing unless `--cors` names them."""

    def __init__(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        self._hosts = frozenset(host.lower() for host in hosts)
        self._origins = frozenset(origins)

    def refusal(self, head: RequestHead, peer: PeerIdentity) -> Refusal | None:
        """Why a request is not served, or None. The whitelist is for plain connections: over TLS a browser checks the
        name itself."""
        if not self._names(head.get(b"origin")) and _is_change_from_elsewhere(head):
            return Refusal(403, _OTHER_SITE)
        if not peer.is_tls and not self._knows(head.authority):
            return Refusal(421, _UNKNOWN_HOST)
        return None

    def _names(self, origin: bytes | None) -> bool:
        return _ANY in self._origins or (origin is not None and origin.decode("latin-1") in self._origins)

    def _knows(self, authority: bytes) -> bool:
        return not self._hosts or _ANY in self._hosts or host_of(authority) in self._hosts

    def cors_fields(self, origin: bytes | None) -> Pairs:
        """Response headers that let a page of this origin read the answer; none if it may not."""
        if not self._origins or _ANY in self._origins:
            allowed = b"*"
        elif origin is not None and self._names(origin):
            allowed = origin
        else:
            return ()
        return (_METHODS, (b"access-control-allow-origin", allowed), _HEADERS)
