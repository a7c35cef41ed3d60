"""The WebSocket opening handshake (RFC 6455 section 4.2), and the extraction of its token.

Browser scripts cannot set headers on the handshake. The token therefore comes as a subprotocol,
`Sec-WebSocket-Protocol: Bearer, TOKEN`, as in etcd, or in the cookie `token`. Browsers send cookies for pages of any
origin, so the cookie is accepted only from the server's own pages.
"""

from __future__ import annotations

import base64
import binascii
from typing import Final

from dualmode.http.interface import Fields, Pairs, RequestHead

_UPGRADE: Final = b"upgrade"
_WEBSOCKET: Final = b"websocket"
_VERSION: Final = b"13"
_PREFIX: Final = b"sec-websocket-"
_BEARER: Final = b"Bearer"
_KEY_BYTES: Final = 16

#: The head and body of the response to an invalid handshake.
BAD_HANDSHAKE: Final = (
    Fields(
        (b":status", b"400"),
        (b"content-type", b"text/plain; charset=utf-8"),
        (b"x-content-type-options", b"nosniff"),
        (b"sec-websocket-version", _VERSION),
    ),
    b"Bad Request\n",
)


def wants_websocket(head: RequestHead) -> bool:
    """Return whether a request asks for a WebSocket upgrade, which is possible only in HTTP/1.1."""
    requested = head.get(_UPGRADE)
    return requested is not None and head.version == b"1.1" and _WEBSOCKET in _words(requested.lower())


def is_whole(head: RequestHead) -> bool:
    """Return whether an upgrade request has the required method, version and key."""
    if head.method != b"GET" or head.get(_PREFIX + b"version") != _VERSION:
        return False
    try:
        key = base64.b64decode(head.get(_PREFIX + b"key") or b"", validate=True)
    except binascii.Error:
        return False
    return len(key) == _KEY_BYTES


def accepted(head: RequestHead, accept_token: bytes) -> Fields:
    """Return the head of the 101 response."""
    fields = [
        (b":status", b"101"),
        (b"upgrade", _WEBSOCKET),
        (b"connection", b"Upgrade"),
        (b"sec-websocket-accept", accept_token),
    ]
    if (head.get(_PREFIX + b"protocol") or b"").startswith(_BEARER):
        fields.append((b"sec-websocket-protocol", _BEARER))
    return Fields(*fields)


def as_post(head: RequestHead) -> RequestHead:
    """Return the POST request that the inner route sees, with the token as its `authorization`."""
    kept: Pairs = tuple(pair for pair in head.fields if pair[0] != _UPGRADE and not pair[0].startswith(_PREFIX))
    token = _token_of(head)
    if token:
        kept = (*(pair for pair in kept if pair[0] != b"authorization"), (b"authorization", _BEARER + b" " + token))
    return RequestHead(b"POST", head.scheme, head.authority, head.path, kept, head.version)


def scheme_used(head: RequestHead) -> bytes:
    """Return the scheme with which the client reached the request's authority, where a balancer may terminate TLS.

    A page of another origin cannot set these fields: WebSockets have no custom ones, and CORS does not allow them.
    """
    is_host_kept = head.get(b"x-forwarded-host") in (None, head.authority)
    return b"https" if is_host_kept and head.get(b"x-forwarded-proto") == b"https" else head.scheme


def is_cross_origin(head: RequestHead) -> bool:
    """Return whether a browser sent the request for a page that this server did not serve."""
    origin = head.get(b"origin")
    return origin is not None and origin != scheme_used(head) + b"://" + head.authority


def _token_of(head: RequestHead) -> bytes:
    _, comma, token = (head.get(_PREFIX + b"protocol") or b"").partition(_BEARER + b",")
    if comma:
        return token.strip(b" ")
    if is_cross_origin(head):
        return b""
    for part in (head.get(b"cookie") or b"").split(b";"):
        name, _, value = part.strip().partition(b"=")
        if name == b"token":
            return value
    return b""


def _words(value: bytes) -> list[bytes]:
    return [word.strip() for word in value.split(b",")]
