"""The fan-out of one upstream watch response to client watches.

Each client receives the events it has not seen, exactly once and in one write. The watch of a client that is not
reading is paused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode import limits
from dualmode.proxy.sharing.responses import Response
from dualmode.proxy.sharing.watches import ClientStream, ClientWatch, WatchBatch
from dualmode.rpc.grpc.framing import frame

#: The maximum size of a `watch_id` field plus the gRPC frame header.
_ID_FIELD_BYTES: Final = 16


class Delivery:
    """Delivers the responses of one upstream stream. `pause` is called for a watch whose client is not reading."""

    def __init__(self, pause: Callable[[ClientWatch], None]) -> None:
        self._pause = pause
        #: The clients with output queued for the current response.
        self._addressed: list[ClientStream] = []

    def deliver_to_all(self, batch: WatchBatch, response: Response) -> bool:
        """Queue `response` for all of one client's watches at once. This is the fast path.

        Returns False, without doing anything, if any of the watches needs individual handling.
        """
        stream, watches = batch.stream, batch.watches
        oldest, newest = response.oldest, response.newest
        shared = response.shared
        size_bytes = (len(shared.head) + _ID_FIELD_BYTES + len(shared.tail)) * len(watches)
        if stream.outgoing or any(watch.floor >= oldest or watch.sent_events for watch in watches):
            return False
        stream.room = limits.WATCH_STREAM_UNSENT_BYTES - stream.client.unsent_bytes
        if size_bytes > stream.room:
            return False
        stream.outgoing.append(shared.frames_for(batch.ids))
        stream.outgoing_count = len(watches)
        stream.room -= size_bytes
        self._addressed.append(stream)
        for watch in watches:
            watch.floor = newest
        return True

    def hand(self, watch: ClientWatch, response: Response, is_whole: bool = True) -> None:
        """Queue `response` for one watch, or pause the watch if its client is not reading.

        A fragmented response is never interrupted by a pause. If its member is lost, the next one resends it from the
        start, and the watch's `known_events` are skipped.
        """
        stream = watch.stream
        if not stream.outgoing or stream.room < 0:
            stream.send_outgoing()  # queued output counts as unsent only once it is written
            stream.room = limits.WATCH_STREAM_UNSENT_BYTES - stream.client.unsent_bytes
        if stream.room < 0 and not watch.sent_events:
            self._pause(watch)
            return
        message = response.addressed_above(watch.watch_id, watch.floor, watch.known_events)
        if message:
            if not stream.outgoing:
                self._addressed.append(stream)
            stream.outgoing.append(frame(message))
            stream.outgoing_count += 1
            stream.room -= len(message)
        if watch.sent_events or not is_whole:
            watch.note_part(response.events_above(watch.floor), is_whole=is_whole)
        if is_whole and response.newest > watch.floor:
            watch.floor = response.newest

    def send_all(self) -> None:
        """Write the queued output of all clients."""
        if self._addressed:
            addressed, self._addressed = self._addressed, []
            for stream in addressed:
                stream.send_outgoing()
