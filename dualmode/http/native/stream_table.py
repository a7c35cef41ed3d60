"""The streams of a connection, and the state of any stream ID (RFC 9113 section 5.1)."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final

from dualmode.http.native import states
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError, protocol_error
from dualmode.http.native.frames import HEADERS, NAMES
from dualmode.http.native.stream import Stream

#: The number of recent resets to remember. Frames still in flight for a reset stream are handled according to which
#: side reset it.
HTTP2_REMEMBERED_RESETS: Final = 4096
#: The number of skipped ID ranges to remember (RFC 9113 section 5.1.1), so that their reuse gets the right error.
HTTP2_SKIPPED_RANGES: Final = 16


class StreamTable:
    """The open and half-closed streams by ID (`live`), and a short history of the others.

    Server push is disabled, so only clients open streams, and valid IDs are odd and increasing.
    """

    __slots__ = ("_resets", "_skipped", "highest", "live")

    def __init__(self) -> None:
        self.live: dict[int, Stream] = {}
        #: The highest ID used so far. It starts at -1, so that the next ID is always `highest + 2`.
        self.highest = -1
        self._resets: OrderedDict[int, int] = OrderedDict()
        self._skipped: deque[range] = deque(maxlen=HTTP2_SKIPPED_RANGES)

    def state_of(self, stream_id: int) -> int:
        """Return the state of a stream ID, as a constant from `states`."""
        stream = self.live.get(stream_id)
        if stream is not None:
            return stream.state
        if stream_id > self.highest or stream_id % 2 == 0:
            return states.IDLE
        return self._resets.get(stream_id, states.CLOSED)

    def check_frame(self, kind: int, stream_id: int) -> bool:
        """Return True if a frame of this type is valid on the stream, and False if it should be ignored.

        Raises Http2ConnectionError or Http2StreamError according to `states.RECEIVED`.
        """
        state = self.state_of(stream_id)
        scope, code = states.RECEIVED[state][kind]
        if scope == "accept":
            return True
        if scope == "ignore":
            return False
        text = f"{NAMES[kind]} on stream {stream_id}, which is {states.NAMES[state]}"
        if scope == "stream":
            raise Http2StreamError(stream_id, code, text)
        if kind == HEADERS and any(stream_id in skipped for skipped in self._skipped):
            raise protocol_error(f"stream {stream_id} opened after stream {self.highest}")
        raise Http2ConnectionError(code, text)

    def use_number(self, stream_id: int) -> None:
        """Record that the client opened a stream, even one that is refused. All lower IDs become unusable."""
        if stream_id % 2 == 0:
            raise protocol_error(f"a client opened stream {stream_id}")
        if stream_id != self.highest + 2:
            self._skipped.append(range(self.highest + 2, stream_id, 2))
        self.highest = stream_id

    def note_reset(self, stream_id: int, state: int) -> None:
        """Record a reset. `state` is RESET_BY_US or RESET_BY_PEER."""
        self._resets[stream_id] = state
        if len(self._resets) > HTTP2_REMEMBERED_RESETS:
            self._resets.popitem(last=False)
