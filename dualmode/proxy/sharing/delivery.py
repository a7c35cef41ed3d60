"""Decides: what a client is sent of one response of the member: everything that it has not heard, once, in one piece.

A client that does not read is not sent anything more: the watch is **paused** by who owns it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode import limits
from dualmode.proxy.sharing.responses import Response
from dualmode.proxy.sharing.watches import ClientStream, ClientWatch, WatchBatch
from dualmode.rpc.grpc.framing import frame

#: At most, with the frame around its message.
_ID_FIELD_BYTES: Final = 16


class Delivery:
    """Of the watches on one upstream stream. `pause` is told of a watch whose client does not read."""

    def __init__(self, pause: Callable[[ClientWatch], None]) -> None:
        self._pause = pause
        #: Clients that the response at hand has something for.
        self._addressed: list[ClientStream] = []

    def deliver_to_all(self, batch: WatchBatch, response: Response) -> bool:
        """The hot path: to all watches of one client in one piece. False, with nothing done, where one of them is a
        case of its own."""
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
        """To one client, unless it does not read. It is sent with what else this response has for that client.

        Of a response in fragments the rest has to follow. Where that is lost with the member, the next one begins the
        response anew: `known_events` of it are here already."""
        stream = watch.stream
        if not stream.outgoing or stream.room < 0:
            stream.send_outgoing()  # what is gathered shows as unsent only then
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
        """What was gathered leaves."""
        if self._addressed:
            addressed, self._addressed = self._addressed, []
            for stream in addressed:
                stream.send_outgoing()
