"""The states of a stream (RFC 9113 section 5.1), and a table of how each frame type is handled in each state.

A stream object exists only while the stream is open or half-closed. The other states follow from the stream ID and a
short history of resets, so a finished stream takes no memory:

    idle           The ID is above every ID used so far.
    reset locally  Frames may have been in flight, and are dropped. Header blocks are still decoded, because they
                   change the compression state, and DATA still counts against the connection's window.
    reset by peer  Further DATA or HEADERS is a stream error.
    closed         Both sides sent END_STREAM. Further DATA or HEADERS is a connection error.

The states are ordered integers, so that the hot path can test whether the peer may send with `state <=
HALF_CLOSED_LOCAL`.
"""

from __future__ import annotations

from typing import Final

from dualmode.http.interface import ErrorCode
from dualmode.http.native.frames import DATA, HEADERS, RST_STREAM, WINDOW_UPDATE

IDLE: Final = 0
OPEN: Final = 1
HALF_CLOSED_LOCAL: Final = 2
HALF_CLOSED_REMOTE: Final = 3
CLOSED: Final = 4
RESET_BY_PEER: Final = 5
RESET_BY_US: Final = 6

NAMES: Final = (
    "idle",
    "open",
    "half-closed (local)",
    "half-closed (remote)",
    "closed",
    "reset by its sender",
    "reset",
)

#: The next state after END_STREAM is received, and after it is sent.
AFTER_PEER_END: Final = {OPEN: HALF_CLOSED_REMOTE, HALF_CLOSED_LOCAL: CLOSED}
AFTER_OUR_END: Final = {OPEN: HALF_CLOSED_LOCAL, HALF_CLOSED_REMOTE: CLOSED}

#: The outcomes, as (action or scope of the error, error code).
ACCEPT: Final = ("accept", ErrorCode.NO_ERROR)
IGNORE: Final = ("ignore", ErrorCode.NO_ERROR)
_IDLE_ERROR: Final = ("connection", ErrorCode.PROTOCOL_ERROR)
_CLOSED_ERROR: Final = ("connection", ErrorCode.STREAM_CLOSED)
_STREAM_ERROR: Final = ("stream", ErrorCode.STREAM_CLOSED)

#: The outcome by state and frame type. PRIORITY is valid in every state, and CONTINUATION belongs to its HEADERS.
RECEIVED: Final = {
    IDLE: {
        DATA: _IDLE_ERROR,
        HEADERS: ACCEPT,
        RST_STREAM: _IDLE_ERROR,
        WINDOW_UPDATE: _IDLE_ERROR,
    },
    OPEN: {DATA: ACCEPT, HEADERS: ACCEPT, RST_STREAM: ACCEPT, WINDOW_UPDATE: ACCEPT},
    # The local half has ended. The peer may keep sending, including window updates that are no longer needed.
    HALF_CLOSED_LOCAL: {DATA: ACCEPT, HEADERS: ACCEPT, RST_STREAM: ACCEPT, WINDOW_UPDATE: ACCEPT},
    # The peer's half has ended, so only control frames may follow.
    HALF_CLOSED_REMOTE: {
        DATA: _STREAM_ERROR,
        HEADERS: _STREAM_ERROR,
        RST_STREAM: ACCEPT,
        WINDOW_UPDATE: ACCEPT,
    },
    # Window updates and resets may have crossed the local END_STREAM in transit.
    CLOSED: {DATA: _CLOSED_ERROR, HEADERS: _CLOSED_ERROR, RST_STREAM: IGNORE, WINDOW_UPDATE: IGNORE},
    RESET_BY_PEER: {DATA: _STREAM_ERROR, HEADERS: _STREAM_ERROR, RST_STREAM: IGNORE, WINDOW_UPDATE: IGNORE},
    RESET_BY_US: {DATA: IGNORE, HEADERS: IGNORE, RST_STREAM: IGNORE, WINDOW_UPDATE: IGNORE},
}
