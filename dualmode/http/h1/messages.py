"""Validation of raw HTTP/1.1 request heads, and formatting of responses (RFC 9112).

h11 does the parsing, but this module first rejects forms that h11 tolerates. They all enable request smuggling, in
which an intermediary and this server disagree about where a message ends.
"""

from __future__ import annotations

import re
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from dualmode.errors import PeerError
from dualmode.http.interface import Fields, Pairs, RequestHead

#: The largest request head that is cached. A typical one has about 200 bytes.
HTTP1_CACHED_HEAD_BYTES: Final = 4 * 1024

#: The end of a request head.
HEAD_END: Final = b"\r\n\r\n"
#: The body length of a request with chunked encoding.
CHUNKED: Final = -1

_BAD_OCTET: Final = re.compile(rb"(?<!\r)\n|\r(?!\n)|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]").search
_BARE_LINE_FEED: Final = re.compile(rb"(?<!\r)\n").search
_DIGITS: Final = re.compile(rb"[0-9]{1,18}").fullmatch
_VERSION: Final = re.compile(rb"HTTP/([0-9]\.[0-9])").fullmatch
_TARGET: Final = re.compile(rb"[\x21-\x7e\x80-\xff]+").fullmatch
_ABSOLUTE: Final = re.compile(rb"[Hh][Tt][Tt][Pp][Ss]?://([^/?#]*)(.*)").fullmatch
#: Connection-specific fields, which are removed from a head. `upgrade` is removed too unless `connection` names it (RFC
#: 9110 section 7.8). `connection` is kept if it names other fields, because a proxy must not forward those.
_CONNECTION_FIELDS: Final = frozenset({b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding"})
_CONNECTION_OPTIONS: Final = frozenset({b"", b"close", b"keep-alive", b"upgrade", b"te"})


#: Request fields that affect the connection, and so prevent a head from being cached.
_ABOUT_CONNECTION: Final = (
    b"connection",
    b"upgrade",
    b"expect",
    b"transfer-encoding",
    b"proxy-connection",
    b"keep-alive",
)
#: Response fields that rule out the fast path.
_FRAMING_FIELDS: Final = frozenset({b"content-length", b"transfer-encoding", b"connection", b"upgrade", b"trailer"})


class RefusedRequestError(PeerError):
    """A request that is refused with `status`, after which the connection closes. With 0, no response is sent."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def check_partial_head(received: bytearray, scanned_bytes: int, limit_bytes: int) -> None:
    """Reject an incomplete head that can no longer become valid, checking only the bytes after `scanned_bytes`.

    Otherwise a client whose lines end in bare line feeds would wait for the timeout.
    """
    if len(received) > limit_bytes:
        raise RefusedRequestError(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, "request head too large")
    if _BARE_LINE_FEED(received, scanned_bytes):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "bare line feed in the request head")


def check_head(head: bytes) -> int:
    """Reject a head that h11 would wrongly tolerate. Return the body length in bytes, or CHUNKED."""
    if b"http/" not in head[: head.find(b"\r\n")].lower():
        # Another protocol, such as a corrupt HTTP/2 preface. Its sender could not read an HTTP/1 response.
        raise RefusedRequestError(0, "not an HTTP request")
    if _BAD_OCTET(head):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "control character in the request head")
    request_line, *lines = head[: -len(HEAD_END)].split(b"\r\n")
    version = _check_request_line(request_line)
    if any(line[:1] in (b" ", b"\t") for line in lines):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "folded header line")
    lengths = _values(lines, b"content-length")
    codings = _values(lines, b"transfer-encoding")
    if len(lengths) + len(codings) > 1:
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "the body length is specified twice")
    if codings:
        if version == b"1.0":
            raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "transfer-encoding in HTTP/1.0")
        if codings[0].lower() != b"chunked":
            raise RefusedRequestError(HTTPStatus.NOT_IMPLEMENTED, "unknown transfer-encoding")
        return CHUNKED
    if not lengths:
        return 0
    if not _DIGITS(lengths[0]):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "content-length is not a number")
    return int(lengths[0])


def _check_request_line(line: bytes) -> bytes:
    """Check that a request line has exactly three valid parts, and return its version."""
    words = line.split(b" ")
    version = _VERSION(words[-1])
    if len(words) != 3 or version is None or not _TARGET(words[1]):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "malformed request line")
    if version[1] not in (b"1.1", b"1.0"):
        raise RefusedRequestError(HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, "HTTP version not supported")
    return version[1]


def _values(lines: list[bytes], name: bytes) -> list[bytes]:
    pairs = (line.split(b":", 1) for line in lines if b":" in line)
    return [value.strip(b" \t") for key, value in pairs if key.strip(b" \t").lower() == name]


def request_head(method: bytes, target: bytes, fields: Pairs, version: bytes, scheme: bytes) -> RequestHead:
    """Build a `RequestHead`, accepting each form of request target in RFC 9112 section 3.2."""
    authority = next((value for name, value in fields if name == b"host"), b"")
    values = b",".join(value for name, value in fields if name == b"connection").lower()
    options = {option.strip(b" \t") for option in values.split(b",")}
    dropped = _CONNECTION_FIELDS if options <= _CONNECTION_OPTIONS else _CONNECTION_FIELDS - {b"connection"}
    if b"upgrade" not in options:
        dropped |= {b"upgrade"}
    kept = tuple(pair for pair in fields if pair[0] not in dropped)
    if method == b"CONNECT":
        return RequestHead(method, b"", target, b"", kept, version)
    absolute = _ABSOLUTE(target)
    if absolute is not None:
        authority, target = absolute[1], absolute[2] or b"/"
        if target[:1] == b"?":
            target = b"/" + target
    if target[:1] != b"/" and not (target == b"*" and method == b"OPTIONS"):
        raise RefusedRequestError(HTTPStatus.BAD_REQUEST, "malformed request target")
    return RequestHead(method, scheme, authority, target, kept, version)


@lru_cache(maxsize=256)
def written_name(name: bytes) -> bytes:
    """Capitalize a header name as Go's servers do, because scripts search for `Content-Type` case-sensitively."""
    return b"-".join(part.capitalize() for part in name.split(b"-"))


@lru_cache(maxsize=64)
def reason(status: int) -> bytes:
    """Return the reason phrase of a status, or b"" for a non-standard one."""
    try:
        return HTTPStatus(status).phrase.encode()
    except ValueError:
        return b""


def status_of(head: Fields) -> int:
    """Return the `:status` of a response head."""
    return int(head.pairs[0][1])


def is_plain(head: bytes) -> bool:
    """Return whether a request head can be cached: it is short, is HTTP/1.1, and does not affect the connection."""
    lines = head.lower().split(b"\r\n")
    if len(head) > HTTP1_CACHED_HEAD_BYTES or not lines[0].endswith(b" http/1.1"):
        return False
    return not any(line.startswith(_ABOUT_CONNECTION) and line != b"connection: keep-alive" for line in lines)


def written_fields(head: Fields) -> list[tuple[bytes, bytes]]:
    """Return the fields of a head with capitalized names, without pseudo-headers."""
    return [(written_name(name), value) for name, value in head.pairs if name[:1] != b":"]


@lru_cache(maxsize=256)
def written_head(head: Fields) -> bytes | None:
    """Return a formatted response head without its Content-Length and final blank line.

    Returns None if the response has no body, or has its own framing or connection fields. Most heads are constants, so
    the result is cached.
    """
    status = status_of(head)
    names = {name for name, _ in head.pairs}
    if status < 200 or status in (204, 304) or names & _FRAMING_FIELDS:
        return None
    lines = b"".join(b"%b: %b\r\n" % field for field in written_fields(head))
    return b"HTTP/1.1 %d %b\r\n%b" % (status, reason(status), lines)


def refusal(error: RefusedRequestError, date: bytes = b"") -> bytes:
    """Return the complete plain text response to a refused request."""
    phrase = reason(error.status)
    body = b"%d %b: %b\n" % (error.status, phrase, error.text.encode())
    fields = b"Content-Type: text/plain; charset=utf-8\r\nContent-Length: %d\r\nConnection: close\r\n" % len(body)
    if date:
        fields += b"Date: %b\r\n" % date
    return b"HTTP/1.1 %d %b\r\n%b\r\n%b" % (error.status, phrase, fields, body)
