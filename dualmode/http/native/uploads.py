"""Back-pressure on large request bodies: a connection's streams take turns to get a large window.

Every stream may send its small initial window. To send more before its response begins, it needs a *turn*, which
reserves room for its whole body in the connection's budget. A turn lasts until the response begins, because the request
is in memory until then. A request that may wait indefinitely gives up its turn as soon as it is complete, or it could
block the request that it waits for. Turns are granted in the order of their requests.

This cannot deadlock a client that interleaves its requests. The connection's window is credited on receipt, so streams
that wait never use up what a stream with a turn needs, and that stream can always finish.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

#: How long a stream with a turn may send nothing while others wait. This outlasts a transient network outage.
HTTP2_UPLOAD_STALL_SECONDS: Final = 60.0
#: The interval at which a slow upload is credited, so that its client does not take the server for frozen.
_SIGN_OF_LIFE_SECONDS: Final = 0.5
#: A window cannot be taken back, so a stream that stays open after its turn may still use it. Beyond this many such
#: streams, streamed bodies keep their initial window during their turn.
_WIDE_STREAMS: Final = 16


class Uploads:
    """The turns of one connection, by stream ID. A body larger than `budget_bytes` gets its turn alone."""

    __slots__ = ("_active_at", "_free_bytes", "_held", "_signalled_at", "_waiting", "_wide")

    def __init__(self, budget_bytes: int) -> None:
        self._free_bytes = budget_bytes
        #: The bytes that each stream has reserved, and that each waiting stream wants.
        self._held: dict[int, int] = {}
        self._waiting: OrderedDict[int, int] = OrderedDict()
        #: When each unfinished stream with a turn last made progress.
        self._active_at: dict[int, float] = {}
        self._signalled_at = 0.0
        #: The open streams with a streamed body that have been granted a large window.
        self._wide: set[int] = set()

    def request(self, stream_id: int, size_bytes: int) -> None:
        """Queue a stream whose body may grow to `size_bytes`."""
        self._waiting[stream_id] = size_bytes

    def grant(self, now: float) -> int:
        """Give the next stream its turn and return its ID, or return 0 if none waits or it does not fit yet."""
        if not self._waiting:
            return 0
        stream_id = next(iter(self._waiting))
        if self._held and self._waiting[stream_id] > self._free_bytes:
            return 0
        self._held[stream_id] = self._waiting.pop(stream_id)
        self._free_bytes -= self._held[stream_id]
        self._active_at[stream_id] = self._signalled_at = now
        return stream_id

    def has_turn(self, stream_id: int) -> bool:
        """Return whether a stream has its turn."""
        return stream_id in self._held

    def may_widen(self, stream_id: int) -> bool:
        """Return whether a streamed body that has its turn gets a large window. `forget` must follow when it closes."""
        if len(self._wide) < _WIDE_STREAMS:
            self._wide.add(stream_id)
        return stream_id in self._wide

    def forget(self, stream_id: int) -> None:
        """Record that a stream can send no more."""
        self._wide.discard(stream_id)

    def note_progress(self, stream_id: int, now: float) -> None:
        """Record that a stream has sent data, or is waiting for the server."""
        if stream_id in self._active_at:
            self._active_at[stream_id] = now

    def is_credit_due(self, now: float) -> bool:
        """Return whether to credit the connection early, as a sign of life. A client's own probes queue behind data."""
        if not self._active_at or now - self._signalled_at < _SIGN_OF_LIFE_SECONDS:
            return False
        self._signalled_at = now
        return True

    def complete(self, stream_id: int, size_bytes: int) -> None:
        """Record that a body has ended at `size_bytes`, and free the rest of its reservation."""
        self.forget(stream_id)
        self._waiting.pop(stream_id, None)
        self._active_at.pop(stream_id, None)
        unused_bytes = self._held.get(stream_id, 0) - size_bytes
        if unused_bytes > 0:
            self._held[stream_id] = size_bytes
            self._free_bytes += unused_bytes

    def release(self, stream_id: int) -> None:
        """End a stream's turn or its wait."""
        self._waiting.pop(stream_id, None)
        self._active_at.pop(stream_id, None)
        self._free_bytes += self._held.pop(stream_id, 0)

    def unfinished(self) -> list[int]:
        """Return the streams that have a turn and are still sending."""
        return list(self._active_at)

    def stalled(self, now: float) -> list[int]:
        """Return the streams to reset because they keep others waiting without sending anything.

        If no turn is being used at all, the client has stopped, and the waiting streams are returned too, first.
        """
        if not self._waiting:
            return []
        found = [stream_id for stream_id, at in self._active_at.items() if now - at >= HTTP2_UPLOAD_STALL_SECONDS]
        return list(self._waiting) + found if found and len(found) == len(self._held) else found
