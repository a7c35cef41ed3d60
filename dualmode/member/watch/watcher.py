"""Decides: what is known of one watcher and of one stream of them.

A watcher is in one of four places, and `index` says in which of the first two:

- **synced**: in the hub's index, hears of every change at the end of the pass that made it;
- **catching up**: in the index of a group (see `catchup`), hears of what the store still has;
- **paused**: its stream is full; in `stream.paused`, costs nothing until the stream drains;
- **ended**: compacted away; it waits for the client's cancel request, and its id stays taken until then, as in etcd.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dualmode import limits
from dualmode.member.watch.encoding import watch_id_field
from dualmode.rpc.calls import ClientCall, ServerStream

if TYPE_CHECKING:
    from dualmode.rpc.grpc.streaming import GrpcStream

#: Bytes sent on one watch stream in one turn of the loop: what its client does not read shows only after the turn.
#: A thousand watchers of one key on one stream still get an event of 4 KiB at once.
WATCH_STREAM_TURN_BYTES: Final = 4 * 1024 * 1024
#: What one slice of catching up reads: revisions (rows of other keys count too), changes, bytes. About 1 ms.
WATCH_SLICE_REVISIONS: Final = 1000
WATCH_SLICE_CHANGES: Final = 128
#: Watchers moved from one place to another in one slice: about 2 ms.
WATCH_SLICE_WATCHERS: Final = 256


@dataclass(frozen=True, slots=True)
class WatchBounds:
    """How much is done and held for watches; the defaults are the program's own."""

    watchers_per_stream: int = limits.WATCHERS_PER_STREAM
    response_bytes: int = limits.WATCH_RESPONSE_BYTES
    #: What waits for the client of one stream, and what a stream is sent in one turn of the loop.
    unsent_bytes: int = limits.WATCH_STREAM_UNSENT_BYTES
    turn_bytes: int = WATCH_STREAM_TURN_BYTES
    #: Of one slice of catching up.
    slice_revisions: int = WATCH_SLICE_REVISIONS
    slice_changes: int = WATCH_SLICE_CHANGES
    slice_watchers: int = WATCH_SLICE_WATCHERS
    #: From so many changes on a revision is sent by and by, so many in a slice.
    long_revision_changes: int = limits.WATCH_LONG_REVISION_CHANGES
    long_slice_changes: int = limits.WATCH_LONG_SLICE_CHANGES


DEFAULT_BOUNDS: Final = WatchBounds()


class WatcherCollection:
    """Where watchers of some kind are found: an index."""

    __slots__ = ()

    def remove(self, watcher: Watcher) -> None:
        """Lets a watcher go that is in it."""
        raise NotImplementedError


class Watcher:
    """One watch: an interval, what to hear of it, and from which revision on."""

    __slots__ = (
        "from_revision",
        "has_progress_notify",
        "high",
        "id_field",
        "index",
        "is_ended",
        "is_quiet",
        "low",
        "stream",
        "wants",
        "wants_fragments",
        "watch_id",
    )

    def __init__(
        self, stream: WatchStream, watch_id: int, low: bytes, high: bytes | None, wants: int, from_revision: int
    ) -> None:
        self.stream = stream
        self.watch_id = watch_id
        self.id_field = watch_id_field(watch_id)
        #: First key, and the key after the last one: None is past all keys.
        self.low = low
        self.high = high
        #: Bits of `encoding`: previous records, filters.
        self.wants = wants
        self.wants_fragments = False
        #: Never hears of a revision below this.
        self.from_revision = from_revision
        self.has_progress_notify = False
        #: Heard of nothing since the last round of progress notification.
        self.is_quiet = True
        self.is_ended = False
        self.index: WatcherCollection | None = None

    @property
    def range_end(self) -> bytes:
        """The end of the interval in the form that requests use."""
        if self.high is None:
            return b"\0"
        return b"" if self.high == self.low + b"\0" else self.high


class WatchStream:
    """One watch call: its watchers, and how much more it takes before it is full.

    Full it is when its client does not read (`unsent_bytes`), which shows only after a turn of the loop, when what was
    queued has been written to the socket; or, because of that, when it was sent too much within one turn.
    """

    __slots__ = (
        "_allowed",
        "_bounds",
        "_turn",
        "_turn_bytes",
        "auth_revision",
        "call",
        "is_closed",
        "is_draining",
        "is_progress_asked",
        "lagging",
        "next_watch_id",
        "outgoing",
        "outgoing_count",
        "paused",
        "progress_due",
        "room",
        "send",
        "stream",
        "user",
        "watchers",
    )

    def __init__(self, stream: ServerStream, call: ClientCall, bounds: WatchBounds = DEFAULT_BOUNDS) -> None:
        #: The client's call: the stream itself, or the lock or election call that watches on the client's behalf.
        self.call = call
        #: With --enforce-revocation: the user of `call`, and the auth revision at which the watchers were last checked.
        self.user = ""
        self.auth_revision = 0
        self._bounds = bounds
        #: Mostly over gRPC: compiled code then calls it without looking its methods up.
        self.stream: GrpcStream | ServerStream = stream
        self.send: Callable[[bytes], None] = stream.send_now
        self.watchers: dict[int, Watcher] = {}
        self.next_watch_id = 0
        #: What a delivery has for its watchers, framed, to be sent as one; and how many messages that is.
        self.outgoing: list[bytes] = []
        self.outgoing_count = 0
        #: Bytes that may be sent before `is_full` has to look again: counting down costs less than looking.
        self.room = 0
        self._allowed = 0
        self._turn = 0
        self._turn_bytes = 0
        self.paused: dict[Watcher, None] = {}
        #: Whether its paused watchers are being moved back.
        self.is_draining = False
        #: Watchers that are paused or catching up.
        self.lagging = 0
        #: A progress request that is answered when nothing lags any more.
        self.is_progress_asked = False
        #: When its watchers are told how far they are; never, until one wants it.
        self.progress_due = math.inf
        self.is_closed = False

    @property
    def is_stalled(self) -> bool:
        """Whether its client has too much to read already."""
        return self.stream.unsent_bytes > self._bounds.unsent_bytes

    def send_outgoing(self) -> None:
        """Sends what was gathered."""
        if self.outgoing:
            outgoing, self.outgoing = self.outgoing, []
            count, self.outgoing_count = self.outgoing_count, 0
            self.stream.send_frames(outgoing[0] if len(outgoing) == 1 else b"".join(outgoing), count)

    def is_full(self, turn: int) -> bool:
        """Looks how much more may be sent in this turn of the loop; to be asked when `room` has been used up."""
        self.send_outgoing()  # what is gathered shows as unsent only then
        if turn != self._turn:
            self._turn, self._turn_bytes = turn, 0
        self._turn_bytes += self._allowed - self.room
        room = self._bounds.unsent_bytes - self.stream.unsent_bytes
        if self._turn_bytes > self._bounds.turn_bytes:
            room = min(room, -1)
        self.room = self._allowed = room
        return room < 0

    def free_watch_id(self) -> int:
        """The next id that no watcher of this stream has."""
        while self.next_watch_id in self.watchers:
            self.next_watch_id += 1
        self.next_watch_id += 1
        return self.next_watch_id - 1
