"""Decides: what is known of a watch: of a client's, of its stream, and of the one at the member that it rides on."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from dualmode.errors import RpcError
from dualmode.proxy.sharing.responses import Response, id_field
from dualmode.rpc.grpc.framing import by_length

#: What makes two watches the same: range, filters, prev_kv, fragment, progress_notify.
Kind = bytes


class Client(Protocol):
    """One client's stream (`rpc.calls.ServerStream`, as far as it is needed)."""

    def send_now(self, message: bytes) -> None: ...

    def send_frames(self, data: bytes, count: int) -> None: ...

    def end(self, error: RpcError | None = None) -> None: ...

    @property
    def unsent_bytes(self) -> int: ...


class ClientWatch:
    """One watch of one client."""

    __slots__ = (
        "floor",
        "is_cancel_requested",
        "is_confirmed",
        "is_ended",
        "is_silent",
        "kind",
        "known_events",
        "request",
        "sent_events",
        "stream",
        "upstream",
        "watch_id",
    )

    def __init__(self, stream: ClientStream, watch_id: int, kind: Kind, request: Any) -> None:
        self.stream = stream
        self.watch_id = watch_id
        self.kind = kind
        #: The WatchCreateRequest as the client sent it.
        self.request = request
        #: Hears of events above this revision only.
        self.floor = 0
        self.upstream: UpstreamWatch | None = None
        #: Its client was told that it is made; the member has ended it.
        self.is_confirmed = self.is_ended = False
        #: Canceled by its client before the member has confirmed it.
        self.is_cancel_requested = False
        #: Begun again for a client that has read on: it was told of its creation long ago.
        self.is_silent = False
        #: Of a response that came in fragments: events above the floor that were sent, since the rest has to follow;
        #: and how many of them another member will bring again.
        self.sent_events = self.known_events = 0

    def note_part(self, events: int, *, is_whole: bool) -> None:
        """So many events above the floor were at hand, and are sent or known by now."""
        again = min(events, self.known_events)
        self.known_events -= again
        self.sent_events += events - again
        if is_whole:  # the floor rises above them
            self.sent_events = self.known_events


class ClientStream:
    """One client's stream with its watches."""

    __slots__ = (
        "client",
        "ends_with_member",
        "is_gone",
        "is_progress_deferred",
        "next_id",
        "outgoing",
        "outgoing_count",
        "paused",
        "progress_requests",
        "room",
        "watches",
    )

    def __init__(self, client: Client) -> None:
        self.client = client
        #: It has to know of every moment in which events may wait: it is told when the member is lost.
        self.ends_with_member = False
        self.is_gone = False
        #: What one response of the member has for it, framed, to be sent as one; how many messages; and how much
        #: more may be added.
        self.outgoing: list[bytes] = []
        self.outgoing_count = 0
        self.room = 0
        self.watches: dict[int, ClientWatch] = {}
        self.paused: dict[ClientWatch, None] = {}
        self.next_id = 0
        #: Its questions of progress on their way, by number; and whether one waits until it reads on.
        self.progress_requests: deque[int] = deque()
        self.is_progress_deferred = False

    @property
    def awaits_watches(self) -> bool:
        """Whether the member has still to confirm one."""
        return any(watch.upstream is not None and not watch.upstream.is_created for watch in self.watches.values())

    def send_outgoing(self) -> None:
        """Sends what was gathered."""
        if self.outgoing:
            outgoing, self.outgoing = self.outgoing, []
            count, self.outgoing_count = self.outgoing_count, 0
            self.client.send_frames(outgoing[0] if len(outgoing) == 1 else b"".join(outgoing), count)

    def free_id(self) -> int:
        """The next id that no watch of this stream has."""
        while self.next_id in self.watches:
            self.next_id += 1
        self.next_id += 1
        return self.next_id - 1


class WatchBatch:
    """The watches of one client on one upstream watch: they hear the same under different ids."""

    __slots__ = ("ids", "stream", "watches")

    def __init__(self, stream: ClientStream, watches: list[ClientWatch]) -> None:
        self.stream = stream
        self.watches = watches
        #: Their id fields, those of one length together.
        self.ids = by_length(id_field(watch.watch_id) for watch in watches)


class UpstreamWatch:
    """One watch at the member, and who rides on it."""

    __slots__ = (
        "_batches",
        "canceled_for",
        "head_for",
        "id",
        "is_created",
        "is_resumed",
        "kind",
        "made_at",
        "members",
        "on_head",
        "position",
        "progress",
        "recent",
        "request",
        "resumed_after",
    )

    def __init__(self, number: int, kind: Kind, request: Any) -> None:
        self.id = number
        #: A WatchCreateRequest of this kind.
        self.request = request
        #: It goes on where one at a lost member was, for all who rode on that.
        self.is_resumed = False
        #: It never brings what is of this revision or older.
        self.resumed_after = 0
        #: The revision at which the member had made it. What it said at an older one may not speak of this watch.
        self.made_at = 0
        #: How far the member said everything was, when it was asked last and the time before.
        self.progress = (0, 0)
        #: Of one that is made only to hear the revision of now: takes the header.
        self.on_head: Callable[[bytes], None] | None = None
        #: And whose question that answers.
        self.head_for: ClientStream | None = None
        #: Whose cancel ends it: that client hears what the member says to it.
        self.canceled_for: tuple[ClientStream, int] | None = None
        self.kind = kind
        self.members: dict[ClientWatch, None] = {}
        self._batches: list[WatchBatch] | None = None
        self.is_created = False
        #: Everything up to here has been brought, as far as that can be told from what was brought.
        self.position = 0
        #: What a group has brought while somebody was about to join.
        self.recent: list[Response] = []

    def take(self, watch: ClientWatch) -> None:
        """It rides on this one from now on."""
        self.members[watch] = None
        self._batches = None

    def drop(self, watch: ClientWatch) -> None:
        """It does no more; may be called for one that does not."""
        self.members.pop(watch, None)
        self._batches = None

    def drop_all(self) -> None:
        """Nobody does."""
        self.members.clear()
        self._batches = None

    def batches(self) -> list[WatchBatch]:
        """Who rides on it, by client. What is given stays as it is, whoever leaves meanwhile."""
        if self._batches is None:
            by_client: dict[ClientStream, list[ClientWatch]] = {}
            for watch in self.members:
                by_client.setdefault(watch.stream, []).append(watch)
            self._batches = [WatchBatch(stream, watches) for stream, watches in by_client.items()]
        return self._batches
