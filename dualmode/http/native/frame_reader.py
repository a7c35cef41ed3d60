"""Splitting of a byte stream into HTTP/2 frames, after the client preface.

An incomplete frame is kept as a list of chunks and joined once when it is complete, so a peer that sends one byte at a
time cannot cause quadratic copying.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.http.native.errors import Http2ConnectionError, frame_size_error, protocol_error
from dualmode.http.native.frames import DATA, HEADER_BYTES, MAX_STREAM_ID, read_header

#: (type, flags, stream ID, payload)
Frame = tuple[int, int, int, bytes]

#: One socket read holds only a few frames of this size.
_LARGE_FRAME_BYTES: Final = 4 * 1024


class FrameReader:
    """The frame parser of one connection."""

    __slots__ = ("_chunks", "_chunks_bytes", "_needed_bytes", "_preface_left", "_too_long", "error", "partial_since")

    def __init__(self, frame_bytes: int, preface: bytes) -> None:
        self._preface_left = preface
        #: The smallest first word of a frame header whose length exceeds the limit.
        self._too_long = (frame_bytes + 1) << 8
        self._chunks: list[bytes] = []
        self._chunks_bytes = 0
        self._needed_bytes = 0
        #: When the incomplete frame began to arrive, or None if there is none. Further bytes do not reset it.
        self.partial_since: float | None = None
        #: An error found after the frames last returned. The caller raises it once it has handled them.
        self.error: Http2ConnectionError | None = None

    def bulk_end(self, data: bytes, start: int, is_buffered: Callable[[int], bool]) -> int:
        """Return the position up to which the next input, `data[start:]`, costs little more than copying it.

        That covers the rest of the incomplete frame, and then large DATA frames that only extend a buffered body.
        `is_buffered` takes a stream ID. The position may be beyond the end of `data`.
        """
        at = start + self._needed_bytes - self._chunks_bytes if self._chunks_bytes else start
        if self._preface_left or 0 < self._chunks_bytes < HEADER_BYTES:
            return at  # it is not known where the next frame begins
        while len(data) - at >= HEADER_BYTES:
            word, flags, stream_id = read_header(data, at)
            if word & 0xFF != DATA or flags or word >> 8 < _LARGE_FRAME_BYTES or not is_buffered(stream_id):
                break
            at += HEADER_BYTES + (word >> 8)
        return at

    def frames(self, data: bytes, now: float) -> list[Frame]:
        """Return the frames that `data` completes. Check `error` afterwards for an oversized frame.

        Raises Http2ConnectionError for a wrong preface. The reader cannot be used after an error.
        """
        found: list[Frame] = []
        if self._chunks_bytes:
            self._chunks.append(data)
            self._chunks_bytes += len(data)
            if self._chunks_bytes < self._needed_bytes:
                return found
            data = b"".join(self._chunks)
            self._chunks.clear()
            self._chunks_bytes = 0
        at = self._read_preface(data) if self._preface_left else 0
        size_bytes = len(data)
        too_long = self._too_long
        needed = HEADER_BYTES
        while size_bytes - at >= HEADER_BYTES:
            word, flags, stream_id = read_header(data, at)
            if word >= too_long:
                self.error = frame_size_error(f"frame of {word >> 8} bytes")
                return found
            end = at + HEADER_BYTES + (word >> 8)
            if end > size_bytes:
                needed = end - at
                break
            found.append((word & 0xFF, flags, stream_id & MAX_STREAM_ID, data[at + HEADER_BYTES : end]))
            at = end
        if at < size_bytes:
            self._chunks.append(data[at:])
            self._chunks_bytes = size_bytes - at
            self._needed_bytes = needed
            if self.partial_since is None or at:
                self.partial_since = now
        elif not self._preface_left:
            self.partial_since = None
        return found

    def _read_preface(self, data: bytes) -> int:
        """Check the client preface at the start of `data` and return its length there (RFC 9113 section 3.4)."""
        left = self._preface_left
        taken = min(len(left), len(data))
        if left[:taken] != data[:taken]:
            raise protocol_error("no HTTP/2 client preface")
        self._preface_left = left[taken:]
        return taken
