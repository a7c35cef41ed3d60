"""Detection of a client's protocol from the first bytes that it sends.

One port can receive TLS, HTTP/2 with prior knowledge, HTTP/1.1 or garbage. They differ within the first few bytes:

    TLS     a handshake record: 0x16, then the major version 3 (RFC 8446 section 5.1)
    HTTP/2  a fixed preface of 24 bytes (RFC 9113 section 3.4)
    HTTP/1  a method token (RFC 9110 section 5.6.2), possibly after an empty line (RFC 9112 section 2.2)

The same function examines the decrypted bytes of a TLS client that did not use ALPN.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_TOKEN: Final = frozenset(b"!#$%&'*+-.^_`|~0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz")
_EMPTY_LINE: Final = frozenset(b"\r\n")


class WireProtocol(Enum):
    """The protocol that a connection's first bytes indicate."""

    UNDECIDED = "needs more bytes"
    TLS = "TLS"
    HTTP2 = "HTTP/2"
    HTTP1 = "HTTP/1"
    UNKNOWN = "unknown"


def sniff(data: bytes) -> WireProtocol:
    """Return the protocol of the bytes received so far, or UNDECIDED. 24 bytes always suffice."""
    if not data:
        return WireProtocol.UNDECIDED
    if data[0] == 0x16:
        return WireProtocol.UNDECIDED if len(data) == 1 else WireProtocol.TLS if data[1] == 3 else WireProtocol.UNKNOWN
    if data.startswith(PREFACE):
        return WireProtocol.HTTP2
    if PREFACE.startswith(data):
        return WireProtocol.UNDECIDED
    if data.startswith(b"PRI "):
        return WireProtocol.UNKNOWN  # reserved for the preface (RFC 9113 section 11.6)
    if data[0] in _EMPTY_LINE:
        return WireProtocol.HTTP1
    method, space, _ = data[: len(PREFACE)].partition(b" ")
    if not method or not _TOKEN.issuperset(method):
        return WireProtocol.UNKNOWN
    # No real method is long enough to fill the whole window.
    return WireProtocol.HTTP1 if space or len(data) < len(PREFACE) else WireProtocol.UNKNOWN
