"""Shared watches deliver to each client exactly what a direct connection would.

The member is a model that stores all events and knows nothing about sharing. Like etcd, it sends creation responses and
events from separate queues, so either may overtake the other.
"""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.shared_watches import SharedWatches
from dualmode.proxy.sharing.watches import ClientStream
from dualmode.rpc.grpc.framing import unframed


class Member:
    """A fake member with an event log. A historical watch catches up in one response when it is created."""

    def __init__(self) -> None:
        self.revision = 10
        self.compacted = 0
        self.log: list[tuple[int, bytes]] = [(number, b"a" if number % 2 else b"b") for number in range(2, 11)]
        self.watches: dict[int, Any] = {}
        #: Compacted watches, which also block progress responses until they are cancelled.
        self.ended: set[int] = set()
        self.made = 0
        self.control: deque[bytes] = deque()
        self.events: deque[bytes] = deque()

    def take(self, data: bytes) -> None:
        request = pb.WatchRequest.FromString(data)
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            watch_id = request.cancel_request.watch_id
            is_ended = watch_id in self.ended
            self.ended.discard(watch_id)
            if self.watches.pop(watch_id, None) is not None or is_ended:
                self.control.append(self._response(watch_id, canceled=True))
        else:
            # The progress response follows all earlier events. A watch on a future revision suppresses it.
            if not self.ended and all(watch.start_revision <= self.revision for watch in self.watches.values()):
                self.events.append(self._response(-1))

    def _create(self, create: Any) -> None:
        self.made += 1
        if create.key == b"forbidden":
            reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
            self.control.append(self._response(-1, created=True, canceled=True, cancel_reason=reason))
            return
        self.control.append(self._response(create.watch_id, created=True))
        start = create.start_revision
        if start and start < self.compacted:
            self.ended.add(create.watch_id)
            self.events.append(self._response(create.watch_id, canceled=True, compact_revision=self.compacted))
            return
        self.watches[create.watch_id] = create
        if start:
            self._send(create.watch_id, create, [one for one in self.log if one[0] >= start])

    def _response(self, watch_id: int, **fields: Any) -> bytes:
        header = pb.ResponseHeader(revision=self.revision)
        return bytes(pb.WatchResponse(header=header, watch_id=watch_id, **fields).SerializeToString())

    def _send(self, watch_id: int, create: Any, events: list[tuple[int, bytes]]) -> None:
        wanted = [one for one in events if create.key == one[1] or create.range_end]
        if wanted:
            made = [mvccpb.Event(kv=mvccpb.KeyValue(key=key, mod_revision=number)) for number, key in wanted]
            self.events.append(self._response(watch_id, events=made))

    def put(self, key: bytes) -> None:
        self.revision += 1
        self.log.append((self.revision, key))
        for watch_id, create in self.watches.items():
            if create.start_revision <= self.revision:
                self._send(watch_id, create, [(self.revision, key)])


class Client:
    """A client's requests, and the responses that it received on each watch."""

    def __init__(self) -> None:
        self.unsent_bytes = 0
        self.received: list[Any] = []
        self.ended: RpcError | None = None

    def send_frames(self, data: bytes, count: int) -> None:
        messages = list(unframed(data))
        assert len(messages) == count
        for message in messages:
            self.send_now(message)

    def send_now(self, message: bytes) -> None:
        self.received.append(pb.WatchResponse.FromString(message))

    def end(self, error: RpcError | None = None) -> None:
        self.ended = error

    def revisions(self, watch_id: int) -> list[int]:
        found = [one for one in self.received if one.watch_id == watch_id]
        return [event.kv.mod_revision for one in found for event in one.events]

    def created_at(self, watch_id: int) -> int | None:
        for one in self.received:
            if one.created and not one.canceled and one.watch_id == watch_id:
                return int(one.header.revision)
        return None


class World:
    """A member, the shared watches and their clients, stepped by the test."""

    def __init__(self) -> None:
        self.member = Member()
        self.shared = SharedWatches(lambda request: self.member.take(request))
        self.lost_events: list[tuple[int, bytes]] = []
        self.clients: list[tuple[Client, ClientStream]] = []

    def client(self) -> tuple[Client, ClientStream]:
        client = Client()
        self.clients.append((client, self.shared.open(client)))
        return self.clients[-1]

    def put_elsewhere(self, count: int) -> None:
        """Advance the revision without an event for any watch."""
        self.member.revision += count

    def deliver(self, queue: deque[bytes] | None = None) -> None:
        """Deliver one response, or all of them."""
        member = self.member
        if queue is None:
            while member.control or member.events:
                self.shared.on_response((member.control or member.events).popleft())
        elif queue:
            # A member never sends events for a watch before confirming its creation.
            watch_id = pb.WatchResponse.FromString(queue[0]).watch_id
            while watch_id > 0 and queue is member.events and self._is_unconfirmed(watch_id):
                self.shared.on_response(member.control.popleft())
            self.shared.on_response(queue.popleft())

    def _is_unconfirmed(self, watch_id: int) -> bool:
        answers = map(pb.WatchResponse.FromString, self.member.control)
        return any(one.created and one.watch_id == watch_id for one in answers)

    def lose_member(self, behind: int = 0) -> None:
        """Drop the responses in flight and fail over to another member, which may lag for a while."""
        before, self.member = self.member, Member()
        self.member.revision, self.member.log = before.revision, before.log
        self.member.compacted = before.compacted
        self.lost_events = [
            self.member.log.pop() for _ in range(min(behind, sum(1 for one in before.log if one[0] > 10)))
        ][::-1]
        self.member.revision = self.member.log[-1][0] if self.lost_events else before.revision
        self.shared.resend()

    def catch_up(self) -> None:
        """Bring the new member up to date."""
        for revision, key in self.lost_events:
            self.member.revision = revision - 1
            self.member.put(key)
        self.lost_events = []

    def settle(self) -> None:
        """Let all clients read, and deliver all responses."""
        while True:
            self.deliver()
            for client, stream in self.clients:
                client.unsent_bytes = 0
                self.shared.drained(stream)
            if not (self.member.control or self.member.events):
                return


def create(key: bytes = b"a", **fields: Any) -> Any:
    return pb.WatchCreateRequest(key=key, **fields)


def test_equal_watches_share_one_upstream_watch() -> None:
    world = World()
    for _ in range(1000):
        _, stream = world.client()
        for key in (b"a", b"b"):
            world.shared.create(stream, create(key))
    world.deliver()
    assert (world.shared.client_watches, world.shared.upstream_watches, len(world.member.watches)) == (2000, 2, 2)
    world.member.put(b"a")
    world.deliver()
    assert all(client.revisions(0) == [11] and client.revisions(1) == [] for client, _ in world.clients)


def test_different_watches_are_not_shared() -> None:
    world = World()
    _, stream = world.client()
    for request in (
        create(b"a"),
        create(b"b"),
        create(b"a", range_end=b"b"),
        create(b"a", prev_kv=True),
        create(b"a", filters=[0]),
        create(b"a", fragment=True),
        create(b"a", progress_notify=True),
    ):
        world.shared.create(stream, request)
    world.deliver()
    assert world.shared.upstream_watches == 7
    world.shared.create(stream, create(b"a", filters=[0, 0]))
    world.deliver()
    assert world.shared.upstream_watches == 7


def test_an_event_that_overtakes_the_create_response_is_not_lost() -> None:
    world = World()
    one, first = world.client()
    world.shared.create(first, create())
    world.deliver()
    two, second = world.client()
    world.shared.create(second, create())
    world.member.put(b"a")
    world.deliver(world.member.events)  # the group receives it before the second watch is confirmed
    assert two.received == []
    world.deliver()
    assert one.revisions(0) == two.revisions(0) == [11]


def test_an_event_before_the_creation_of_a_watch_is_not_delivered() -> None:
    world = World()
    one, first = world.client()
    world.shared.create(first, create())
    world.deliver()
    two, second = world.client()
    world.member.put(b"a")
    world.shared.create(second, create())
    world.deliver(world.member.control)
    world.deliver()
    assert (one.revisions(0), two.revisions(0)) == ([11], [])


def test_a_historical_watch_joins_its_group_after_catching_up() -> None:
    world = World()
    _, first = world.client()
    world.shared.create(first, create())
    two, second = world.client()
    world.shared.create(second, create(start_revision=3))
    world.deliver()
    assert world.shared.upstream_watches == 2
    world.member.put(b"a")
    world.deliver()
    assert world.shared.upstream_watches == 1
    world.member.put(b"a")
    world.deliver()
    assert two.revisions(0) == [3, 5, 7, 9, 11, 12]


def test_historical_watches_share_future_events() -> None:
    world = World()
    clients = [world.client() for _ in range(10)]
    for _, stream in clients:
        world.shared.create(stream, create(start_revision=3))
    world.deliver()
    assert len(world.member.watches) == 1
    world.lose_member()
    world.deliver()
    assert len(world.member.watches) == 1
    world.member.put(b"a")
    world.deliver()
    assert all(client.revisions(0) == [3, 5, 7, 9, 11] for client, _ in clients)


def test_an_interrupted_fragmented_response_is_completed_by_the_next_member() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create(fragment=True))
    world.deliver()
    (watch_id,) = world.member.watches

    def send(*revisions: int, fragment: bool) -> None:
        events = [mvccpb.Event(kv=mvccpb.KeyValue(key=b"a", mod_revision=number)) for number in revisions]
        answer = pb.WatchResponse(header={"revision": 13}, watch_id=watch_id, events=events, fragment=fragment)
        world.shared.on_response(answer.SerializeToString())

    send(11, 12, fragment=True)
    world.lose_member()
    world.deliver()
    (watch_id,) = world.member.watches
    assert world.member.watches[watch_id].start_revision == 10
    send(11, fragment=True)
    send(12, 13, fragment=False)
    send(14, fragment=False)
    assert client.revisions(0) == [11, 12, 13, 14]
    assert [answer.fragment for answer in client.received if answer.events] == [True, False, False]


def test_a_watch_resumes_from_the_last_progress_notification() -> None:
    """The key has not changed for a long time, and its history is compacted."""
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create())
    world.deliver()
    for _ in range(3):
        world.put_elsewhere(10)
        world.shared.note_progress()
        world.deliver()
    world.member.compacted = 20
    world.lose_member()
    world.deliver()
    assert [answer.created for answer in client.received] == [True]
    (watch,) = world.member.watches.values()
    assert 20 <= watch.start_revision <= world.member.revision


def test_earlier_progress_does_not_advance_a_new_watch() -> None:
    """The member is lost while the new watch is still waiting for its historical events."""
    world = World()
    _, first = world.client()
    world.shared.create(first, create(b"b"))
    world.deliver()
    for _ in range(3):
        world.put_elsewhere(10)
        world.shared.note_progress()
        world.deliver()
    client, second = world.client()
    world.shared.create(second, create(b"a", start_revision=2))
    world.deliver(world.member.control)
    for _ in range(3):
        world.shared.note_progress()
    world.lose_member()
    world.deliver()
    assert client.revisions(0) == [3, 5, 7, 9]


def test_a_client_keeps_its_progress_when_it_moves_to_another_stream() -> None:
    """The client's key has not changed since, and its history is compacted."""
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create())
    world.deliver()
    for _ in range(3):
        world.put_elsewhere(10)
        world.shared.note_progress()
        world.deliver()
    other = World()
    other.member.revision, other.member.compacted = world.member.revision, 20
    other.shared.take_over(world.shared, stream)
    other.deliver()
    other.member.put(b"a")
    other.deliver()
    assert client.revisions(0) == [41]


def test_a_watch_from_the_next_revision_does_not_block_progress() -> None:
    """A client starts such a watch after it has read the current state."""
    world = World()
    (one, first), (two, second) = world.client(), world.client()
    world.shared.create(first, create(b"b"))
    world.shared.create(second, create(b"a", start_revision=11))
    world.deliver()
    world.shared.request_progress(first)
    world.deliver()
    assert one.received[-1].watch_id == -1
    world.member.put(b"a")
    world.deliver()
    assert [answer.created for answer in two.received] == [True, False]
    assert two.revisions(0) == [11]


def test_a_watch_refused_after_failover_ends_its_stream_with_unavailable() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create())
    world.deliver()
    world.lose_member()
    world.member.control.clear()
    refusal = pb.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason="invalid auth token")
    world.shared.on_response(refusal.SerializeToString())
    assert client.ended is not None
    assert (client.ended.code, client.ended.message) == (Code.UNAVAILABLE, "the endpoint was lost: invalid auth token")


def test_a_slow_client_blocks_no_others_and_loses_no_events() -> None:
    world = World()
    one, first = world.client()
    two, second = world.client()
    for stream in (first, second):
        world.shared.create(stream, create())
    world.deliver()
    one.unsent_bytes = limits.WATCH_STREAM_UNSENT_BYTES + 1
    for _ in range(5):
        world.member.put(b"a")
    world.deliver()
    assert (one.revisions(0), two.revisions(0)) == ([], [11, 12, 13, 14, 15])
    world.settle()
    world.member.put(b"a")
    world.settle()
    assert one.revisions(0) == two.revisions(0) == [11, 12, 13, 14, 15, 16]
    assert world.shared.upstream_watches == 1


def test_refusals_use_the_members_messages() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create(b"a", watch_id=5))
    world.shared.create(stream, create(b"forbidden"))
    world.deliver()
    world.shared.create(stream, create(b"b", watch_id=5))
    world.deliver()
    assert [(one.watch_id, one.created, one.canceled) for one in client.received] == [
        (5, True, False),
        (-1, True, True),
        (-1, True, True),
    ]
    assert "permission denied" in client.received[1].cancel_reason
    assert client.received[2].cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    assert world.shared.client_watches == 1


def test_a_watch_from_a_compacted_revision_is_cancelled() -> None:
    world = World()
    world.member.compacted = 8
    client, stream = world.client()
    world.shared.create(stream, create(start_revision=3))
    world.deliver()
    assert [(one.created, one.canceled, one.compact_revision) for one in client.received] == [
        (True, False, 0),
        (False, True, 8),
    ]
    assert world.shared.client_watches == world.shared.upstream_watches == 0


@pytest.mark.parametrize("riders", [1, 2])
def test_a_cancel_response_has_the_current_revision(riders: int) -> None:
    """The response matches what the member would send, although the proxy cancels the watch itself."""
    world = World()
    clients = [world.client() for _ in range(riders)]
    for _, stream in clients:
        world.shared.create(stream, create(b"a", watch_id=4))
    world.deliver()
    world.put_elsewhere(7)
    client, stream = clients[0]
    world.shared.cancel(stream, 4)
    world.shared.create(stream, create(b"a", watch_id=4))  # the ID is free immediately
    world.shared.create(stream, create(b"b", watch_id=4))
    world.deliver()
    told = [(one.watch_id, one.created, one.canceled, one.header.revision) for one in client.received]
    assert told == [(4, True, False, 10), (4, False, True, 17), (4, True, False, 17), (-1, True, True, 17)]
    world.member.put(b"a")
    world.deliver()
    assert client.revisions(4) == [18]
    assert world.shared.upstream_watches == 1


def test_the_id_of_a_compacted_watch_stays_in_use_until_it_is_cancelled() -> None:
    world = World()
    client, stream = world.client()
    world.member.compacted = 5
    world.shared.create(stream, create(b"a", watch_id=3, start_revision=2))
    world.deliver()
    world.shared.create(stream, create(b"a", watch_id=3))
    world.shared.cancel(stream, 3)
    world.shared.create(stream, create(b"a", watch_id=3))
    world.deliver()
    told = [(one.watch_id, one.created, one.canceled) for one in client.received]
    taken, cancelled, made = (-1, True, True), (3, False, True), (3, True, False)
    assert told == [(3, True, False), (3, False, True), taken, cancelled, made]


def test_cancelling_a_watch_does_not_affect_other_clients() -> None:
    world = World()
    one, first = world.client()
    two, second = world.client()
    for stream in (first, second):
        world.shared.create(stream, create())
    world.shared.cancel(first, 0)  # before it is confirmed
    world.shared.cancel(first, 9)
    world.deliver()
    assert [(answer.created, answer.canceled) for answer in one.received] == [(True, False), (False, True)]
    world.member.put(b"a")
    world.deliver()
    assert (one.revisions(0), two.revisions(0)) == ([], [11])
    world.shared.cancel(second, 0)
    world.deliver()
    assert world.member.watches == {}
    world.shared.create(second, create())
    assert list(second.watches) == [1]


def test_requests_reach_the_member_in_the_clients_order() -> None:
    """This includes cancelling an unconfirmed watch. Otherwise progress could overtake the cancel response."""
    sent = list[str]()
    shared = SharedWatches(lambda data: sent.append(str(pb.WatchRequest.FromString(data).WhichOneof("request_union"))))
    stream = shared.open(Client())
    shared.create(stream, create(watch_id=1))
    for _ in range(2):
        shared.cancel(stream, 1)
    shared.request_progress(stream)
    assert sent == ["create_request", "cancel_request", "progress_request"]
    shared.resend()
    assert sent == ["create_request", "cancel_request", "progress_request"] * 2


def test_a_client_that_watches_a_future_revision_gets_a_private_stream() -> None:
    """The client's watches resume at their positions, and progress for other clients is not blocked."""
    world = World()
    own_member = Member()
    private = SharedWatches(own_member.take)
    one, first = world.client()
    two, second = world.client()
    moved: list[ClientStream] = []
    world.shared.answers.on_future = moved.append
    world.shared.create(first, create(b"a", watch_id=1))
    world.shared.create(second, create(b"a", watch_id=1))
    world.deliver()
    world.member.put(b"a")
    own_member.put(b"a")
    world.deliver()
    world.shared.create(first, create(b"b", watch_id=2, start_revision=13))
    world.shared.cancel(first, 99)
    world.shared.request_progress(first)
    world.deliver()
    assert moved == [first]
    private.take_over(world.shared, first)
    for key in (b"b", b"a", b"b"):  # 12, 13, 14
        world.member.put(key)
        own_member.put(key)
    while own_member.control or own_member.events:
        private.on_response((own_member.control or own_member.events).popleft())
    world.shared.request_progress(second)
    world.deliver()
    assert (one.revisions(1), one.revisions(2)) == ([11, 13], [14])
    # The client's own progress request is blocked by its own watch, as it would be without a proxy.
    assert [(answer.watch_id, answer.created) for answer in one.received if not answer.events] == [(1, True), (2, True)]
    # The member dropped one progress request, so its next response is ambiguous and the request is repeated.
    assert (two.revisions(1), two.received[-1].watch_id) == ([11, 13], 1)
    world.shared.retry_progress()
    world.deliver()
    assert two.received[-1].watch_id == -1
    world.shared.retry_progress()
    assert not world.member.events
    private.close(first)
    assert own_member.watches == {}


def test_a_client_moved_to_a_private_stream_gets_pending_cancel_responses() -> None:
    """This holds even if the previous stream has no clients left and closes."""
    for cancelled_before_it_is_made in (True, False):
        world = World()
        own_member = Member()
        private = SharedWatches(own_member.take)
        client, stream = world.client()

        def move(moved: ClientStream, world: World = world, private: SharedWatches = private) -> None:
            private.take_over(world.shared, moved)

        world.shared.answers.on_future = move
        world.shared.create(stream, create(watch_id=1))
        if not cancelled_before_it_is_made:
            world.deliver()
        world.shared.cancel(stream, 1)
        world.shared.create(stream, create(watch_id=1 if not cancelled_before_it_is_made else 2))
        world.shared.cancel(stream, 2)
        world.shared.create(stream, create(watch_id=3, start_revision=99))
        world.deliver()
        while own_member.control or own_member.events:
            private.on_response((own_member.control or own_member.events).popleft())
        told = sorted((one.watch_id, one.created, one.canceled) for one in client.received)
        made = [(3, True, False)]
        if cancelled_before_it_is_made:
            made += [(1, True, False), (1, False, True), (2, True, False), (2, False, True)]
        else:
            made += [(1, True, False), (1, False, True), (1, True, False)]
        assert told == sorted(made)


def test_progress_is_reported_after_all_earlier_events() -> None:
    world = World()
    one, first = world.client()
    two, second = world.client()
    world.shared.request_progress(first)  # no watches, so no response
    world.shared.create(first, create())
    world.shared.create(second, create())
    world.deliver()
    world.member.put(b"a")
    world.shared.request_progress(first)
    world.deliver()
    assert [(answer.watch_id, answer.header.revision) for answer in one.received[-1:]] == [(-1, 11)]
    assert two.received[-1].watch_id == 0
    one.unsent_bytes = limits.WATCH_STREAM_UNSENT_BYTES + 1
    world.member.put(b"a")
    world.shared.request_progress(first)
    world.deliver()
    assert one.revisions(0) == [11]
    assert one.received[-1].header.revision == 11
    world.settle()
    world.shared.request_progress(first)
    world.settle()
    assert one.revisions(0) == [11, 12]
    assert (one.received[-1].watch_id, one.received[-1].header.revision) == (-1, 12)


def test_progress_is_reported_after_failover_without_new_events() -> None:
    """Members ignore progress requests while a watch's start revision is in the future."""
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create(b"a"))
    world.deliver()
    world.lose_member()
    world.deliver()
    world.shared.request_progress(stream)
    world.deliver()
    assert (client.received[-1].watch_id, client.received[-1].header.revision) == (-1, 10)


def test_dropped_progress_requests_do_not_block_later_ones() -> None:
    world = World()
    (_, first), (client, second) = world.client(), world.client()
    for stream in (first, second):
        world.shared.create(stream, create(b"a"))
    world.deliver()
    for _ in range(10):
        world.shared.request_progress(first)
    world.member.events.clear()
    world.shared.close(first)
    for _ in range(2):
        world.shared.retry_progress()
    world.shared.request_progress(second)
    world.deliver()
    assert client.received[-1].watch_id == -1


def test_a_stale_progress_response_does_not_cover_a_newer_watch() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create(b"a"))
    world.deliver()
    world.shared.request_progress(stream)
    for _ in range(2):
        world.shared.retry_progress()  # the member is slow, and has dropped nothing
    world.shared.create(stream, create(b"b", start_revision=2))
    world.shared.request_progress(stream)
    slow, world.member.events = world.member.events, deque()
    world.deliver(slow)
    assert [answer.watch_id for answer in client.received] == [0]


def test_a_compaction_up_to_the_resume_revision_does_not_cancel_a_watch() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create(b"a"))
    world.deliver()
    world.put_elsewhere(10)
    world.member.compacted = 11
    world.lose_member()
    world.deliver()
    world.member.put(b"a")
    world.deliver()
    assert client.revisions(0) == [21]
    world.member.compacted = 30
    world.put_elsewhere(10)
    world.lose_member()
    world.deliver()
    assert client.received[-1].compact_revision == 30


def test_a_compacted_watch_does_not_block_progress() -> None:
    world = World()
    world.member.compacted = 8
    (_, first), (client, second) = world.client(), world.client()
    world.shared.create(first, create(b"a", start_revision=3))
    world.shared.create(second, create(b"b"))
    world.deliver()
    world.shared.request_progress(second)
    world.deliver()
    assert client.received[-1].watch_id == -1


def test_the_end_of_the_upstream_stream_ends_all_client_streams() -> None:
    world = World()
    client, stream = world.client()
    world.shared.create(stream, create())
    error = RpcError(Code.UNAVAILABLE, "lost")
    world.shared.lost(error)
    assert client.ended == error
    world.shared.close(stream)
    assert world.shared.is_empty


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), st.sampled_from([b"a", b"b"])),
        st.tuples(st.just("create"), st.integers(0, 2), st.sampled_from([b"a", b"b", b"*"]), st.integers(0, 14)),
        st.tuples(st.just("cancel"), st.integers(0, 2), st.integers(0, 4)),
        st.tuples(st.just("control")),
        st.tuples(st.just("events")),
        st.tuples(st.just("stall"), st.integers(0, 2)),
        st.tuples(st.just("read"), st.integers(0, 2)),
        st.tuples(st.just("progress"), st.integers(0, 2)),
        st.tuples(st.just("lose"), st.integers(0, 3)),
        st.tuples(st.just("note")),
    ),
    max_size=60,
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(STEPS)
# A historical watch is created at its group's next revision and has delivered nothing yet.
@example([("create", 0, b"a", 0), ("put", b"a"), ("create", 0, b"a", 1)])
# The next member lags, so a watch created there receives more events than the resumed watches.
@example([("put", b"a"), ("create", 0, b"a", 1), ("create", 0, b"a", 0), ("events",), ("lose", 1)])
# A client resumes reading before its progress request is answered, so the missed events follow that response.
@example([("stall", 0), ("create", 0, b"a", 0), ("put", b"a"), ("progress", 0), ("events",), ("read", 0)])
def test_every_client_receives_the_same_events_as_without_sharing(steps: list[tuple[Any, ...]]) -> None:
    world = World()
    for _ in range(3):
        world.client()
    asked: dict[tuple[int, int], Any] = {}
    cancelled: set[tuple[int, int]] = set()
    for step, *arguments in steps:
        if step == "put":
            world.catch_up()
            world.member.put(arguments[0])
        elif step == "lose":
            world.catch_up()
            world.lose_member(arguments[0])
        elif step == "note":
            world.shared.note_progress()
        elif step == "create":
            number, key, start = arguments
            stream = world.clients[number][1]
            fields = {"range_end": b"\0"} if key == b"*" else {}
            before = set(stream.watches)
            world.shared.create(stream, create(key, start_revision=start, **fields))
            [watch_id] = set(stream.watches) - before
            asked[number, watch_id] = (key, start)
        elif step == "cancel":
            number, watch_id = arguments
            if watch_id in world.clients[number][1].watches:
                cancelled.add((number, watch_id))
            world.shared.cancel(world.clients[number][1], watch_id)
        elif step in ("control", "events"):
            world.deliver(getattr(world.member, step))
        elif step == "stall":
            world.clients[arguments[0]][0].unsent_bytes = limits.WATCH_STREAM_UNSENT_BYTES + 1
        elif step == "read":
            world.clients[arguments[0]][0].unsent_bytes = 0
            world.shared.drained(world.clients[arguments[0]][1])
        else:
            world.shared.request_progress(world.clients[arguments[0]][1])
    world.catch_up()
    world.settle()
    for (number, watch_id), (key, start) in asked.items():
        client = world.clients[number][0]
        created = client.created_at(watch_id)
        assert created is not None
        low = start or created + 1
        expected = [one for one, of in world.member.log if one >= low and (key == b"*" or of == key)]
        heard = client.revisions(watch_id)
        if (number, watch_id) in cancelled:
            assert heard == expected[: len(heard)]
        else:
            assert heard == expected
    _check_progress(world, asked)


def _check_progress(world: World, asked: dict[tuple[int, int], Any]) -> None:
    """Check that no older event follows a progress response."""
    for number, (client, _) in enumerate(world.clients):
        told = 0
        for answer in client.received:
            if answer.watch_id == -1 and not answer.created:
                told = answer.header.revision
            start = asked.get((number, answer.watch_id), (b"", 0))[1]
            for event in answer.events:
                assert event.kv.mod_revision > told or start, "an event after its progress was told"


def test_a_malformed_response_raises_a_decode_error() -> None:
    world = World()
    with pytest.raises(DecodeError):
        world.shared.on_response(b"\xff\xff")


def test_the_events_buffered_for_joining_watches_do_not_pile_up() -> None:
    """One watch of the group's kind is being created at all times."""
    world = World()
    client, stream = world.client()
    request, member = pb.WatchCreateRequest(key=b"a"), world.member
    world.shared.create(stream, request)
    for _ in range(50):
        confirmations, member.control = member.control, deque()
        world.shared.create(stream, request)
        member.put(b"a")
        of_group = [event for event in member.events if pb.WatchResponse.FromString(event).watch_id == 1]
        member.events.clear()
        for response in (*confirmations, *of_group):
            world.shared.on_response(response)
    (group,) = world.shared._subscriptions.upstream.groups.values()
    assert len(group.recent) <= 2
    for watch_id in range(50):
        assert client.revisions(watch_id) == list(range(client.created_at(watch_id) + 1, member.revision + 1))
