"""The state of client watches, client streams and upstream watches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.proxy.sharing.parsed_response import ParsedResponse, id_field
from dualmode.proxy.sharing.spooled_response import SpooledResponse
from dualmode.rpc.grpc.framing import SharedMessage, by_length

#: The key of equivalent watches: their range, filters, `prev_kv`, `fragment` and `progress_notify`.
Kind = bytes


class WatchClient(Protocol):
    """The receiver of a client stream's responses. Most of its methods are those of `rpc.calls.ServerStream`."""

    def send_now(self, message: bytes) -> None: ...

    def send_frames(self, data: bytes, count: int) -> None: ...

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool: ...

    def send_spooled(self, response: SpooledResponse, floors: dict[int, int]) -> None:
        """Queue `response` for each watch ID in `floors`, with only the events above that watch's floor."""

    def end(self, error: RpcError | None = None) -> None: ...

    @property
    def capacity_bytes(self) -> int:
        """How much may be sent before asking again. It is negative if the client's watches must be paused."""


@dataclass(slots=True, eq=False)
class ClientWatch:
    """One watch of one client, which created it with `request`."""

    stream: DownstreamWatches
    watch_id: int
    kind: Kind
    request: etcdserverpb.WatchCreateRequest
    #: Only events above this revision are delivered.
    floor: int = 0
    #: The newest revision of a progress response that the client has received. It does not raise the floor, because
    #: etcd before 3.5.8 may send events after a progress response that covers them.
    reported: int = 0
    #: The revision after which the client would itself have resumed, when the watch was last recreated.
    resumable_after: int = 0
    upstream: UpstreamWatch | None = None
    #: Whether the client has received the confirmation, and whether the member has cancelled the watch.
    is_confirmed: bool = False
    is_ended: bool = False
    #: Whether the client cancelled the watch before the member confirmed it.
    is_cancel_requested: bool = False
    #: Whether the watch is being recreated, in which case its client must not get a second confirmation.
    is_silent: bool = False

    @property
    def bookmark(self) -> int:
        """The revision that the watch is known to have reached. No progress response may name an older one."""
        return max(self.floor, self.reported)


@dataclass(slots=True, eq=False)
class DownstreamWatches:
    """One client's stream and its watches."""

    client: WatchClient
    #: Whether the stream ends when the member is lost, because its client must know about any delay of events.
    ends_with_member: bool = False
    is_gone: bool = False
    watches: dict[int, ClientWatch] = field(default_factory=dict)
    paused: dict[ClientWatch, None] = field(default_factory=dict)
    next_id: int = 0
    #: The numbers of its progress requests in flight, and whether one is deferred until the client reads again.
    progress_requests: deque[int] = field(default_factory=deque)
    is_progress_deferred: bool = False

    @property
    def awaits_watches(self) -> bool:
        """Whether the member has yet to confirm any of its watches."""
        return any(watch.upstream is not None and not watch.upstream.is_created for watch in self.watches.values())

    def free_id(self) -> int:
        """Allocate the next unused watch ID."""
        while self.next_id in self.watches:
            self.next_id += 1
        self.next_id += 1
        return self.next_id - 1


class WatchBatch:
    """The watches of one client on one upstream watch. They receive the same events under different IDs."""

    __slots__ = ("ids", "stream", "watches")

    def __init__(self, stream: DownstreamWatches, watches: list[ClientWatch]) -> None:
        self.stream = stream
        self.watches = watches
        #: Their serialized `watch_id` fields, grouped by length.
        self.ids = by_length(id_field(watch.watch_id) for watch in watches)


@dataclass(slots=True, eq=False)
class UpstreamWatch:
    """One watch at the member. `members` are the client watches that subscribe to it."""

    id: int
    kind: Kind
    #: A WatchCreateRequest of this kind.
    request: etcdserverpb.WatchCreateRequest
    start_revision: int
    #: Whether it replaces a watch at a lost member.
    is_resumed: bool = False
    #: For a resumed watch, the revision up to which its subscribers already have all events.
    resumed_after: int = 0
    #: The creation revision. A progress response at or before it may not cover this watch.
    made_at: int = 0
    #: The number of progress requests that were sent on its stream before it was confirmed.
    earlier_progress_requests: int = 0
    #: The revisions of the second-latest and the latest progress response.
    progress: tuple[int, int] = (0, 0)
    #: The value of `position` when `progress` was last updated; -1 before that.
    noted_position: int = -1
    #: For a watch created only to obtain the current header: the function that receives it.
    on_head: Callable[[bytes], None] | None = None
    #: The client that waits for that header.
    head_for: DownstreamWatches | None = None
    #: The client and watch ID whose cancellation ends this watch. That client receives the member's response.
    canceled_for: tuple[DownstreamWatches, int] | None = None
    members: dict[ClientWatch, None] = field(default_factory=dict)
    _batches: list[WatchBatch] | None = None
    is_created: bool = False
    #: The revision up to which all events are known to have arrived.
    position: int = 0
    #: The fragments of an incomplete response. They are held until its last one arrives.
    fragments: list[ParsedResponse] = field(default_factory=list)
    fragment_bytes: int = 0
    #: A group's responses, buffered while another watch may be about to join.
    recent: list[ParsedResponse] = field(default_factory=list)

    def take(self, watch: ClientWatch) -> None:
        """Subscribe `watch`."""
        self.members[watch] = None
        self._batches = None

    def drop(self, watch: ClientWatch) -> None:
        """Unsubscribe `watch` if it is subscribed."""
        self.members.pop(watch, None)
        self._batches = None

    def drop_all(self) -> None:
        """Unsubscribe all watches."""
        self.members.clear()
        self._batches = None

    def batches(self) -> list[WatchBatch]:
        """Return the subscribers grouped by client. Later changes do not affect the returned list."""
        if self._batches is None:
            by_client: dict[DownstreamWatches, list[ClientWatch]] = {}
            for watch in self.members:
                by_client.setdefault(watch.stream, []).append(watch)
            self._batches = [WatchBatch(stream, watches) for stream, watches in by_client.items()]
        return self._batches
