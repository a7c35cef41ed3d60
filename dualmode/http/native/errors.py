"""The two kinds of HTTP/2 protocol error: connection errors and stream errors (RFC 9113 section 5.4)."""

from __future__ import annotations

from dualmode.errors import PeerError
from dualmode.http.interface import ErrorCode


class Http2ConnectionError(PeerError):
    """An error that closes the connection with a GOAWAY frame that carries `code` and `text`."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class Http2StreamError(PeerError):
    """An error that resets one stream with `code`. It is charged to a budget, because a peer can provoke it at will."""

    def __init__(self, stream_id: int, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.stream_id = stream_id
        self.code = code
        self.text = text


def protocol_error(text: str) -> Http2ConnectionError:
    """Return a connection error with the code PROTOCOL_ERROR."""
    return Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, text)


def frame_size_error(text: str) -> Http2ConnectionError:
    """Return a connection error for a frame whose length is invalid."""
    return Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, text)
