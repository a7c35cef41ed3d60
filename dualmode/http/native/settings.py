"""Encoding, parsing and validation of SETTINGS frames (RFC 9113 section 6.5)."""

from __future__ import annotations

from struct import Struct
from typing import Final

from dualmode.http.interface import ErrorCode
from dualmode.http.native.errors import Http2ConnectionError, frame_size_error, protocol_error
from dualmode.http.native.flow import MAX_WINDOW
from dualmode.http.options import Http2Options

HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

DEFAULT_HEADER_TABLE_BYTES: Final = 4096
DEFAULT_WINDOW_BYTES: Final = 65_535
DEFAULT_FRAME_BYTES: Final = 16_384
MAX_FRAME_BYTES: Final = 2**24 - 1

_ENTRY: Final = Struct(">HI")


def announce(options: Http2Options, is_client: bool) -> bytes:
    """Return the payload of the initial SETTINGS frame."""
    entries = [(INITIAL_WINDOW_SIZE, options.stream_window_bytes), (MAX_HEADER_LIST_SIZE, options.header_list_bytes)]
    if options.frame_bytes != DEFAULT_FRAME_BYTES:
        entries.append((MAX_FRAME_SIZE, options.frame_bytes))
    if is_client:
        entries.append((ENABLE_PUSH, 0))
    else:
        entries.append((MAX_CONCURRENT_STREAMS, options.concurrent_streams))
    return b"".join(_ENTRY.pack(*entry) for entry in entries)


def initial_window(size_bytes: int) -> bytes:
    """Return the payload of a SETTINGS frame that changes the initial window."""
    return _ENTRY.pack(INITIAL_WINDOW_SIZE, size_bytes)


def parse(payload: bytes, from_server: bool) -> dict[int, int]:
    """Validate the peer's settings and return the last value of each.

    For the header table size, the smallest value is returned, because evicted entries stay evicted (RFC 7541 section
    4.2).
    """
    if len(payload) % _ENTRY.size:
        raise frame_size_error(f"SETTINGS of {len(payload)} bytes")
    values: dict[int, int] = {}
    for name, value in _ENTRY.iter_unpack(payload):
        _check(name, value, from_server)
        values[name] = min(value, values.get(name, value)) if name == HEADER_TABLE_SIZE else value
    return values


def _check(name: int, value: int, from_server: bool) -> None:
    """Validate one setting (section 6.5.2). Unknown settings are ignored."""
    if name == ENABLE_PUSH and (value > 1 or (value == 1 and from_server)):
        raise protocol_error(f"SETTINGS_ENABLE_PUSH of {value}")
    if name == INITIAL_WINDOW_SIZE and value > MAX_WINDOW:
        raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, f"SETTINGS_INITIAL_WINDOW_SIZE of {value}")
    if name == MAX_FRAME_SIZE and not DEFAULT_FRAME_BYTES <= value <= MAX_FRAME_BYTES:
        raise protocol_error(f"SETTINGS_MAX_FRAME_SIZE of {value}")
