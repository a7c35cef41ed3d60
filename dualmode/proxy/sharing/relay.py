"""The delivery of a watch response that the proxy does not hold as a whole.

Such a response proceeds at its client's pace and blocks its upstream stream, so only the single client of a stream
receives it, and for one watch. Every other watch that needs it is paused. Its client moves to a private stream, where
the watch is recreated and the member sends the response again.

The client receives the member's own messages, so a revision is never divided. A relay cannot resume at another member.
The client's stream then ends with UNAVAILABLE, and the client discards the incomplete response and resumes before it.

gRPC announces a message's length first, but a namespace shortens each event by an amount that is not known until it
arrives. The difference is filled with repetitions of `created = false`, which every protobuf parser accepts.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.dispatcher import ResponseDispatcher
from dualmode.proxy.sharing.parsed_response import ParsedResponse
from dualmode.proxy.sharing.subscriptions import Subscriptions
from dualmode.proxy.sharing.watch_state import ClientWatch, DownstreamWatches, Kind, UpstreamWatch, WatchClient
from dualmode.runtime import log
from dualmode.runtime.log_limiter import LogLimiter

#: `created = false` in two and in three bytes. Together they fill any length but 1.
_FILLER: Final = b"\x18\x00"
_ODD_FILLER: Final = b"\x18\x80\x00"
_REMEMBERED_REFUSALS: Final = 1024

_log = log.get("proxy")


@dataclass
class Refusals:
    """The relays of this process that broke off at an event too large for it. Their clients resume and ask again."""

    #: The cluster ID, the hash of the watch's kind, and the revision of the last event before that one.
    recent: deque[tuple[int, int, int]] = field(default_factory=lambda: deque(maxlen=_REMEMBERED_REFUSALS))
    warnings: LogLimiter = field(default_factory=LogLimiter)

    def repeats(self, header: etcdserverpb.ResponseHeader, kind: Kind, floor: int) -> bool:
        """Return whether a watch that needs the events above `floor` would reach such an event again."""
        watched = header.cluster_id, hash(kind)
        return any(one[:2] == watched and floor < one[2] <= header.revision for one in self.recent)


class _Relay:
    """One response, with all its fragments, on its way to one watch."""

    def __init__(self, upstream: UpstreamWatch, watch: ClientWatch) -> None:
        self.upstream = upstream
        self.watch = watch
        #: The client has the events up to this revision already, and `newest` exceeds it once anything was sent.
        self.floor = watch.floor
        self.newest = 0
        self._is_in_message = False
        #: The announced length of the current message, less what was sent and what has yet to arrive. Never 1.
        self._spare_bytes = 0

    def send_fragment(self, fragment: ParsedResponse) -> None:
        """Send a fragment that was gathered."""
        self.newest = fragment.newest
        for message in fragment.addressed_above(self.watch.watch_id, self.floor):
            self.watch.stream.client.send_now(message)

    def send_events(
        self, head: etcdserverpb.WatchResponse, part: etcdserverpb.WatchResponse, size_bytes: int, left_bytes: int
    ) -> None:
        """Send the events of `part`. They took `size_bytes` of the member's message, of which `left_bytes` remain."""
        self.newest = part.events[-1].kv.mod_revision
        if self.newest <= self.floor:
            return
        if self._is_in_message:
            data = part.SerializeToString()
            self._spare_bytes += size_bytes - len(data)
            filler_bytes = (self._spare_bytes - len(_FILLER)) // 2 * 2 if left_bytes else self._spare_bytes
            self._spare_bytes -= filler_bytes
            data += _filler(filler_bytes)
        else:
            del part.events[: sum(event.kv.mod_revision <= self.floor for event in part.events)]
            part.header.CopyFrom(head.header)
            part.watch_id, part.fragment = self.watch.watch_id, head.fragment
            data = part.SerializeToString()
            self._spare_bytes = len(_FILLER) if left_bytes else 0
        self._is_in_message = left_bytes > 0
        self.watch.stream.client.send_part(data, left_bytes + self._spare_bytes)


def _filler(size_bytes: int) -> bytes:
    pairs, odd = divmod(size_bytes, 2)
    return _FILLER * (pairs - odd) + _ODD_FILLER * odd


class Relays:
    """The relayed responses of one upstream stream. A `head` is a member's message without its events."""

    def __init__(self, subscriptions: Subscriptions, responses: ResponseDispatcher, refusals: Refusals) -> None:
        self._subscriptions = subscriptions
        self._responses = responses
        self._refusals = refusals
        #: Set from the first event of a response until the last one of its last fragment.
        self._relay: _Relay | None = None
        #: Must give a client a private stream, immediately if it is alone, and then resume its paused watches.
        self.isolate: Callable[[DownstreamWatches], None] = lambda stream: None

    @property
    def is_active(self) -> bool:
        """Whether a response is being relayed. Its client must be sent nothing else meanwhile."""
        return self._relay is not None

    @property
    def is_shared(self) -> bool:
        """Whether the upstream stream has several clients."""
        return len(self._subscriptions.streams) > 1

    @property
    def client(self) -> WatchClient | None:
        """The recipient of the response that is being relayed, if there is one."""
        return None if self._relay is None else self._relay.watch.stream.client

    def is_wanted(self, head: etcdserverpb.WatchResponse) -> bool:
        """Return whether the rest of a message may have a recipient."""
        upstream = self._subscriptions.upstream.by_id.get(head.watch_id)
        return self.is_active or (upstream is not None and bool(upstream.members))

    def begin_message(self, head: etcdserverpb.WatchResponse) -> None:
        """Prepare for the events of a message, and pass on the fragments that were gathered before it."""
        self._responses.seen_revision = max(self._responses.seen_revision, head.header.revision)
        if self._relay is not None and self._relay.upstream.id != head.watch_id:
            self.interrupt(RpcError(Code.UNAVAILABLE, "the endpoint has interrupted a fragmented watch response"))
        upstream = self._subscriptions.upstream.by_id.get(head.watch_id)
        if upstream is not None and (fragments := self._responses.take_fragments(upstream)):
            self._relay = self._begin(upstream, head, fragments[0].oldest)
            if self._relay is not None:
                for fragment in fragments:
                    self._relay.send_fragment(fragment)

    def isolate_recipients(self, head: etcdserverpb.WatchResponse, oldest: int) -> None:
        """Keep a response that must wait, and has no event before `oldest`, from delaying other clients.

        No relay may be active. Afterwards the response is no longer wanted, or this stream is private.
        """
        if not self.is_wanted(head):
            return
        upstream = self._subscriptions.upstream.by_id[head.watch_id]
        stream = next(iter(upstream.members)).stream
        if self.is_shared or stream.ends_with_member:
            self._relay = self._begin(upstream, head, oldest)
        elif not stream.is_gone:
            self.isolate(stream)

    def forward(self, head: etcdserverpb.WatchResponse, events: bytes, left_bytes: int) -> None:
        """Pass on serialized events, after which `left_bytes` of the message remain. Raises DecodeError or RpcError."""
        if not self.is_wanted(head):
            return
        table, part = self._subscriptions.upstream, self._responses.parse(events)
        if [descriptor.name for descriptor, _ in part.ListFields()] != ["events"]:
            raise RpcError(Code.INTERNAL, "the endpoint sent a watch response with fields after its events")
        if self._relay is None:
            self._relay = self._begin(table.by_id[head.watch_id], head, part.events[0].kv.mod_revision)
        relay = self._relay
        if relay is None:
            return
        relay.send_events(head, part, len(events), left_bytes)
        if not left_bytes and not head.fragment:
            self._relay = None
            relay.watch.floor = max(relay.watch.floor, relay.newest)
            relay.upstream.position = relay.newest
            table.meet(relay.upstream)

    def _begin(self, upstream: UpstreamWatch, head: etcdserverpb.WatchResponse, oldest: int) -> _Relay | None:
        """Choose the watch that receives a response whose first event is at `oldest`, and pause the others."""
        subscriptions = self._subscriptions
        subscriptions.upstream.ungroup(upstream)  # The response cannot be replayed to a watch that joins.
        for stream in dict.fromkeys(watch.stream for watch in upstream.members):
            if stream.ends_with_member:  # The cache would rather drop its entries than learn of a change late.
                subscriptions.end_stream(stream, RpcError(Code.UNAVAILABLE, "a watch response is too large"))
        watches = sorted(upstream.members, key=lambda watch: watch.floor)
        if not watches:
            return None
        if self._refusals.repeats(head.header, upstream.kind, watches[0].floor):
            self._cancel(upstream, head)
            return None
        recipient = watches[0] if len(subscriptions.streams) == 1 else None
        for watch in watches:
            watch.floor = max(watch.floor, oldest - 1)  # it has missed nothing before this response
            if watch is not recipient:
                subscriptions.pause(watch)
        for stream in dict.fromkeys(watch.stream for watch in watches):
            self.isolate(stream)
        return None if recipient is None else _Relay(upstream, recipient)

    def interrupt(self, error: RpcError) -> None:
        """End the stream of a client whose response cannot be completed, if there is one."""
        relay, self._relay = self._relay, None
        if relay is not None:
            self._subscriptions.end_stream(relay.watch.stream, error)

    def refuse(self, head: etcdserverpb.WatchResponse, most_bytes: int) -> None:
        """Cancel the watches of a message whose next event exceeds `most_bytes`."""
        if self._refusals.warnings.take(time.monotonic()) is not None:  # etcd's client does not show the reason
            _log.warning("cannot pass on a large watch event; raise the proxy's memory limit", most_bytes=most_bytes)
        relay = self._relay
        if relay is not None and relay.newest > relay.floor:
            # Nothing can follow an incomplete response, so the watch is cancelled when its client resumes it.
            self._refusals.recent.append((head.header.cluster_id, hash(relay.upstream.kind), relay.newest))
            self.interrupt(RpcError(Code.UNAVAILABLE, "dualmode: a watch event is too large for this proxy's memory"))
            return
        self._relay = None
        if (upstream := self._subscriptions.upstream.by_id.get(head.watch_id)) is not None:
            self._cancel(upstream, head)

    def _cancel(self, upstream: UpstreamWatch, head: etcdserverpb.WatchResponse) -> None:
        """Report a response's revisions as compacted, the one cancellation after which clients read the keys again."""
        revision = head.header.revision
        reason = (
            f"dualmode: the watch was cancelled because an event up to revision {revision} is too large for this "
            "proxy; read the keys again and watch from that read, or raise the proxy's memory limit"
        )
        message = etcdserverpb.WatchResponse(
            header=head.header, canceled=True, compact_revision=revision + 1, cancel_reason=reason
        )
        self._responses.on_canceled(upstream, ParsedResponse(message))
