"""Encoding of HTTP/2 frames, and the checks that need only one frame (RFC 9113 sections 4 and 6).

    +-----------------------------------------------+
    |                 Length (24)                   |
    +---------------+---------------+---------------+
    |   Type (8)    |   Flags (8)   |
    +-+-------------+---------------+-------------------------------+
    |R|                 Stream Identifier (31)                      |
    +-+-------------------------------------------------------------+

The length and the type are read as one 32-bit word, which makes parsing a frame header a third cheaper.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from dualmode.http.interface import ErrorCode
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError, frame_size_error, protocol_error

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

NAMES: Final = [
    "DATA",
    "HEADERS",
    "PRIORITY",
    "RST_STREAM",
    "SETTINGS",
    "PUSH_PROMISE",
    "PING",
    "GOAWAY",
    "WINDOW_UPDATE",
    "CONTINUATION",
]

END_STREAM: Final = 0x01
ACK: Final = 0x01
END_HEADERS: Final = 0x04
PADDED: Final = 0x08
PRIORITY_FLAG: Final = 0x20

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_BYTES: Final = 9
PRIORITY_BYTES: Final = 5
MAX_STREAM_ID: Final = 2**31 - 1

_HEADER: Final = Struct(">IBI")
_U32: Final = Struct(">I")
_TWO_U32: Final = Struct(">II")

#: Unpacks (length << 8 | type, flags, reserved bit and stream ID) at an offset. The annotation lets compiled code use
#: native integers, which `struct` does not declare.
read_header: Final[Callable[[bytes, int], tuple[int, int, int]]] = _HEADER.unpack_from
#: The inverse of `read_header`.
pack_header: Final[Callable[[int, int, int], bytes]] = _HEADER.pack
read_u32: Final[Callable[[bytes, int], tuple[int]]] = _U32.unpack_from

#: The frame types with a fixed payload length (sections 6.3, 6.4, 6.7 and 6.9).
FIXED_BYTES: Final = {PRIORITY: PRIORITY_BYTES, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
#: The frame types that require a stream ID, and those that forbid one. WINDOW_UPDATE allows both.
ON_STREAM: Final = frozenset({DATA, HEADERS, PRIORITY, RST_STREAM, PUSH_PROMISE, CONTINUATION})
ON_CONNECTION: Final = frozenset({SETTINGS, PING, GOAWAY})


def frame_start(size_bytes: int, kind: int, flags: int) -> bytes:
    """Return the first five bytes of a frame header. The four bytes of the stream ID follow them."""
    return (size_bytes << 16 | kind << 8 | flags).to_bytes(5, "big")


def build(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Return an encoded frame."""
    return pack_header(len(payload) << 8 | kind, flags, stream_id) + payload


def build_reset(stream_id: int, code: int) -> bytes:
    """Return an RST_STREAM frame."""
    return build(RST_STREAM, 0, stream_id, _U32.pack(code))


def build_goaway(last_stream_id: int, code: int, debug: bytes) -> bytes:
    """Return a GOAWAY frame."""
    return build(GOAWAY, 0, 0, _TWO_U32.pack(last_stream_id, code) + debug)


def build_window_update(stream_id: int, increment: int) -> bytes:
    """Return a WINDOW_UPDATE frame. Stream 0 means the connection."""
    return build(WINDOW_UPDATE, 0, stream_id, _U32.pack(increment))


def build_header_block(stream_id: int, flags: int, block: bytes, frame_bytes: int) -> bytes:
    """Return a HEADERS frame, followed by as many CONTINUATION frames as the block needs."""
    if len(block) <= frame_bytes:
        return build(HEADERS, flags | END_HEADERS, stream_id, block)
    parts = [build(HEADERS, flags, stream_id, block[:frame_bytes])]
    for start in range(frame_bytes, len(block), frame_bytes):
        last = END_HEADERS if start + frame_bytes >= len(block) else 0
        parts.append(build(CONTINUATION, last, stream_id, block[start : start + frame_bytes]))
    return b"".join(parts)


def check_shape(kind: int, stream_id: int, size_bytes: int) -> None:
    """Check that a frame's stream ID and length are valid for its type."""
    if stream_id == 0 and kind in ON_STREAM:
        raise protocol_error(f"{NAMES[kind]} on stream 0")
    if stream_id != 0 and kind in ON_CONNECTION:
        raise protocol_error(f"{NAMES[kind]} on stream {stream_id}")
    fixed = FIXED_BYTES.get(kind)
    if fixed is not None and size_bytes != fixed:
        text = f"{NAMES[kind]} of {size_bytes} bytes"
        if kind == PRIORITY:  # only a stream error (section 6.3)
            raise Http2StreamError(stream_id, ErrorCode.FRAME_SIZE_ERROR, text)
        raise frame_size_error(text)


def strip_padding(kind: int, payload: bytes) -> bytes:
    """Return the payload of a PADDED frame without the length byte and the padding (sections 6.1 and 6.2)."""
    if not payload:
        raise frame_size_error(f"{NAMES[kind]} too short for its padding length")
    padding = payload[0]
    if padding >= len(payload):
        raise protocol_error(f"{NAMES[kind]} with more padding than payload")
    return payload[1 : len(payload) - padding]


def strip_priority(stream_id: int, payload: bytes) -> tuple[bytes, bool]:
    """Return the header block after a priority field, and whether the stream depends on itself (RFC 7540 5.3.1).

    Priorities are otherwise deprecated and ignored (RFC 9113 section 5.3.2).
    """
    if len(payload) < PRIORITY_BYTES:
        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short for its priority")
    return payload[PRIORITY_BYTES:], depends_on_itself(stream_id, payload)


def depends_on_itself(stream_id: int, payload: bytes) -> bool:
    """Return whether a priority field names its own stream as the dependency."""
    dependency: int = read_u32(payload, 0)[0]
    return dependency & MAX_STREAM_ID == stream_id
