"""Validation and parsing of HTTP/2 header and trailer lists (RFC 9113 section 8), for both engines.

A malformed message raises `MalformedError`, which the connection turns into RST_STREAM: it affects only its stream
(section 8.1.1). These checks also prevent request splitting, so a head that passes can be forwarded over HTTP/1.1 or
logged without escaping.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from dualmode.http.interface import Pairs, RequestHead

#: The number of valid fields that the process caches. Most fields are the same in every call.
HTTP2_CACHED_CHECKS: Final = 1024

#: The content length of a message that does not declare one.
UNKNOWN_LENGTH: Final = -1


class MalformedError(Exception):
    """A header list that violates section 8."""


#: A lower-case token (section 8.2.1 and RFC 9110 section 5.1).
_NAME: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+").fullmatch
#: Control characters other than tab (section 8.2.1). Leading and trailing white space is invalid too, but is accepted
#: as in etcd, because programs read tokens from files and send them untrimmed.
_BAD_VALUE: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search
_METHOD: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+").fullmatch
_SCHEME: Final = re.compile(rb"[A-Za-z][A-Za-z0-9+\-.]*").fullmatch
_PATH: Final = re.compile(rb"/[\x21-\x7e\x80-\xff]*").fullmatch
_AUTHORITY: Final = re.compile(rb"[\x21-\x7e\x80-\xff]*").fullmatch
_LENGTH: Final = re.compile(rb"[0-9]{1,18}").fullmatch
_STATUS: Final = re.compile(rb"[1-9][0-9][0-9]").fullmatch

_REQUEST_PSEUDO: Final = frozenset({b":method", b":scheme", b":authority", b":path"})
_RESPONSE_PSEUDO: Final = frozenset({b":status"})
_NO_PSEUDO: Final[frozenset[bytes]] = frozenset()
#: Fields that apply to a single HTTP/1.1 connection (section 8.2.2).
_CONNECTION_FIELDS: Final = frozenset(
    {b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"}
)


#: Fields that may appear only once. Duplicates, even equal ones, enable request smuggling.
_SINGLE: Final = frozenset({b"content-length", b"host"})
#: Fields up to this size are cached once they have passed. Failures are never cached.
_CACHED_BYTES: Final = 128


def request_head(pairs: Pairs) -> tuple[RequestHead, int]:
    """Return the head and the content length (or UNKNOWN_LENGTH) of a request's header list (section 8.3.1)."""
    pseudo, fields, single = _split(pairs, _REQUEST_PSEUDO)
    authority = pseudo.get(b":authority")
    host = single.get(b"host")
    if authority is None:
        authority = host or b""
    elif host is not None and host.lower() != authority.lower():
        raise MalformedError("host differs from :authority")
    method, scheme, path = pseudo.get(b":method", b""), pseudo.get(b":scheme", b""), pseudo.get(b":path", b"")
    if method == b"CONNECT":
        # CONNECT has only :method and :authority (section 8.5).
        if b":scheme" in pseudo or b":path" in pseudo or not pseudo.get(b":authority"):
            raise MalformedError("CONNECT takes :authority, and neither :scheme nor :path")
    elif len(path) <= _CACHED_BYTES:
        _check_request(method, scheme, path)
    else:
        _check_request.__wrapped__(method, scheme, path)
    return RequestHead(method, scheme, authority, path, fields), _content_length(single)


@lru_cache(maxsize=HTTP2_CACHED_CHECKS)
def _check_request(method: bytes, scheme: bytes, path: bytes) -> None:
    """Check the pseudo-headers of a request. A missing one is passed as b""."""
    if not _METHOD(method):
        raise MalformedError("missing or invalid :method")
    if not _SCHEME(scheme):
        raise MalformedError("missing or invalid :scheme")
    if not (_PATH(path) or (path == b"*" and method == b"OPTIONS")):
        raise MalformedError("missing or invalid :path")


def response_head(pairs: Pairs) -> tuple[int, Pairs, int]:
    """Return the status, fields and content length of a response's header list (section 8.3.2)."""
    pseudo, fields, single = _split(pairs, _RESPONSE_PSEUDO)
    status = pseudo.get(b":status", b"")
    if not _STATUS(status) or status == b"101":
        raise MalformedError("missing or invalid :status")
    return int(status), fields, _content_length(single)


def trailer_fields(pairs: Pairs) -> Pairs:
    """Check and return a trailer list, which may not contain pseudo-headers (section 8.1)."""
    return _split(pairs, _NO_PSEUDO)[1]


def _content_length(single: dict[bytes, bytes]) -> int:
    value = single.get(b"content-length")
    if value is None:
        return UNKNOWN_LENGTH
    if not _LENGTH(value):
        raise MalformedError("content-length is not a number")
    return int(value)


def _split(pairs: Pairs, allowed: frozenset[bytes]) -> tuple[dict[bytes, bytes], Pairs, dict[bytes, bytes]]:
    """Split a header list into pseudo-headers, regular fields, and the fields that may appear only once.

    Checks names, values, order and duplicates (sections 8.2 and 8.3).
    """
    pseudo: dict[bytes, bytes] = {}
    single: dict[bytes, bytes] = {}
    fields: list[tuple[bytes, bytes]] = []
    for pair in pairs:
        name, value = pair
        if len(name) + len(value) <= _CACHED_BYTES:
            is_pseudo = _check_field(name, value)
        else:
            is_pseudo = _check_field.__wrapped__(name, value)
        if is_pseudo:
            if fields:
                raise MalformedError("a pseudo-header after a field")
            if name not in allowed or name in pseudo:
                raise MalformedError("a pseudo-header that is unknown, misplaced or repeated")
            pseudo[name] = value
            continue
        if name in _SINGLE:
            if name in single:
                raise MalformedError(f"{name.decode()} given twice")
            single[name] = value
        fields.append(pair)
    return pseudo, tuple(fields), single


@lru_cache(maxsize=HTTP2_CACHED_CHECKS)
def _check_field(name: bytes, value: bytes) -> bool:
    """Check a field and return whether it is a pseudo-header."""
    if _BAD_VALUE(value):
        raise MalformedError("control character in a value")
    if name[:1] == b":":
        if name == b":authority" and not _AUTHORITY(value):
            raise MalformedError("white space in :authority")
        return True
    if name == b"host" and not _AUTHORITY(value):
        raise MalformedError("white space in host")
    if not _NAME(name):
        raise MalformedError("a field name that is not a lower-case token")
    if name in _CONNECTION_FIELDS or (name == b"te" and value.lower() != b"trailers"):
        raise MalformedError(f"connection-specific field {name.decode()}")
    return False


def expects_continue(head: RequestHead) -> bool:
    """Return whether the client may hold back its body until it gets the status 100 (RFC 9110 section 10.1.1)."""
    expectation = head.get(b"expect")
    return expectation is not None and expectation.lower() == b"100-continue"
