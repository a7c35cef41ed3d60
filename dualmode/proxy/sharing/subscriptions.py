"""Decides: who rides on which upstream watch, and what becomes of that when a client or the member is gone.

Of one upstream stream. How watches come together is said in `shared_watches.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode.errors import RpcError
from dualmode.proxy.sharing.progress import Progress
from dualmode.proxy.sharing.responses import CANCELED, id_field
from dualmode.proxy.sharing.upstream_table import UpstreamTable, resume_revision
from dualmode.proxy.sharing.watches import Client, ClientStream, ClientWatch, UpstreamWatch

#: Of a watch that nobody can join.
_NO_KIND: Final = b""


class Subscriptions:
    """The clients, and the watches at the member. `send` takes WatchRequests for the upstream stream."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self.upstream = UpstreamTable(send)
        self.progress = Progress(send)
        self.streams: dict[ClientStream, None] = {}

    def open(self, client: Client) -> ClientStream:
        """A client has opened a stream."""
        stream = ClientStream(client)
        self.streams[stream] = None
        return stream

    def close(self, stream: ClientStream) -> None:
        """It is gone, with all its watches. May be called twice."""
        if stream not in self.streams:
            return
        stream.is_gone = True
        self.release(stream)
        stream.watches.clear()
        stream.paused.clear()

    def end_stream(self, stream: ClientStream, error: RpcError) -> None:
        """Its client has to begin again itself."""
        self.close(stream)
        stream.client.end(error)

    def release(self, stream: ClientStream) -> None:
        """Lets a client go with its watches, for somebody else to adopt."""
        del self.streams[stream]
        for watch in stream.watches.values():
            self.leave(watch)

    def adopt(self, stream: ClientStream) -> None:
        """Takes a client whose watches ride nowhere: each goes on behind what it was sent."""
        self.streams[stream] = None
        for watch in stream.watches.values():
            if watch in stream.paused:
                continue  # until the client reads on
            if watch.is_confirmed:
                self.restart_watch(watch)
            elif not watch.is_ended:
                self.begin(watch, watch.request.start_revision)
        self.progress.repeat_requests(stream)

    def begin(self, watch: ClientWatch, start_revision: int) -> None:
        """Asks the member for a watch of its own."""
        upstream = self.upstream.create(watch.kind, watch.request, start_revision)
        upstream.take(watch)
        watch.upstream = upstream
        if watch.is_cancel_requested:
            self.upstream.send_cancel(upstream)

    def cancel_unconfirmed(self, watch: ClientWatch) -> None:
        """The member's word to its creation comes first, and that to its end in the order in which it was asked."""
        if not watch.is_cancel_requested:
            watch.is_cancel_requested = True
            assert watch.upstream is not None, "an unconfirmed watch has an upstream watch"
            self.upstream.send_cancel(watch.upstream)

    def restart_watch(self, watch: ClientWatch) -> None:
        """The same for one whose client was told of its creation, and of everything up to its floor."""
        watch.is_silent = True
        self.begin(watch, resume_revision(watch.floor))

    def drop(self, watch: ClientWatch) -> None:
        """Its client has it no more."""
        del watch.stream.watches[watch.watch_id]
        watch.stream.paused.pop(watch, None)
        self.leave(watch)

    def leave(self, watch: ClientWatch) -> None:
        """The upstream watch goes with the last who rides on it."""
        upstream, watch.upstream = watch.upstream, None
        if upstream is None:
            return
        watch.floor = max(watch.floor, upstream.progress[0])  # it may go on elsewhere when the past is compacted
        upstream.drop(watch)
        if not upstream.members and upstream.is_created:
            self.upstream.cancel(upstream)

    def pause(self, watch: ClientWatch) -> None:
        """Its client does not read: it rides nowhere until then."""
        self.leave(watch)
        watch.stream.paused[watch] = None

    def answer(self, stream: ClientStream, request: Any, make: Callable[[bytes], bytes]) -> None:
        """Sends what is made of a header of now. Answers keep their order: the member gives them in the order it was
        asked in."""

        def on_head(head: bytes) -> None:
            if not stream.is_gone:
                stream.client.send_now(make(head))

        self.request_header(stream, request, on_head)

    def request_header(self, stream: ClientStream, request: Any, on_head: Callable[[bytes], None]) -> None:
        """Calls once with the header of an answer to a watch like this, on behalf of a client."""
        upstream = self.upstream.create(_NO_KIND, request, 0)
        upstream.on_head, upstream.head_for = on_head, stream
        self.upstream.send_cancel(upstream)

    def send_canceled(self, stream: ClientStream, watch_id: int, request: Any) -> None:
        """The member's part in a cancel that it did not do."""
        self.answer(stream, request, lambda head: head + id_field(watch_id) + CANCELED)

    def interrupt(self, error: RpcError) -> None:
        """The member was lost, and there is no other yet: only who has to know of it is told."""
        for stream in [one for one in self.streams if one.ends_with_member]:
            self.end_stream(stream, error)

    def note_progress(self) -> None:
        """To be called every few seconds."""
        for upstream in self.upstream.by_id.values():
            if upstream.is_created:
                newest = upstream.progress[1]
                is_spoken_of = self.progress.revision > upstream.made_at
                upstream.progress = (newest, max(newest, self.progress.revision) if is_spoken_of else newest)
        if self.upstream.by_id:
            self.progress.request_internally()

    def resend(self) -> None:
        """The member was lost, and what is sent from now on goes to another one, which knows nothing yet."""
        before, self.upstream, self.progress = self.upstream, UpstreamTable(self._send), Progress(self._send)
        for upstream in before.by_id.values():
            if upstream.on_head is not None and upstream.head_for is not None:
                self.request_header(upstream.head_for, upstream.request, upstream.on_head)
            elif upstream.is_created or upstream.is_resumed:
                self.upstream.resume(upstream)
            else:
                for watch in upstream.members:
                    if watch.is_silent:
                        self.restart_watch(watch)
                    else:
                        self.begin(watch, watch.request.start_revision)
        for upstream in before.ending.values():
            self._confirm_cancel(upstream)
        for stream in self.streams:
            self.progress.repeat_requests(stream)

    def take_over_answers(self, other: Subscriptions, stream: ClientStream) -> None:
        """What a client that comes from there still waits for it hears from here, before all that it asks for later."""
        for upstream in other.upstream.by_id.values():
            if upstream.head_for is stream and upstream.on_head is not None:
                self.request_header(stream, upstream.request, upstream.on_head)
                upstream.on_head = _ignore_header
        ending = other.upstream.ending
        for watch_id, upstream in list(ending.items()):
            if upstream.canceled_for is not None and upstream.canceled_for[0] is stream:
                del ending[watch_id]
                self._confirm_cancel(upstream)

    def _confirm_cancel(self, upstream: UpstreamWatch) -> None:
        """One whose answer will not come any more from where it was asked for."""
        assert upstream.canceled_for is not None, "a client requested the cancellation"
        self.send_canceled(*upstream.canceled_for, upstream.request)


def _ignore_header(head: bytes) -> None:
    """Nobody waits for it here."""
