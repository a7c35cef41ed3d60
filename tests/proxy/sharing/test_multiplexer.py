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
from dualmode.proxy.sharing.multiplexer import WatchMultiplexer
from dualmode.proxy.sharing.watch_state import DownstreamWatches
from tests.proxy.sharing.watch_simulation import FakeClient, FakeMember, Simulation, create


@pytest.mark.slow
def test_equal_watches_share_one_upstream_watch() -> None:
    """The member starts at revision 10, so the put is revision 11. `revisions(n)` lists the events of watch n."""
    sim = Simulation()
    for _ in range(1000):
        _, stream = sim.client()
        for key in (b"a", b"b"):
            sim.shared.create(stream, create(key))
    sim.deliver()
    assert (sim.shared.client_watches, sim.shared.upstream_watches, len(sim.member.watches)) == (2000, 2, 2)
    sim.member.put(b"a")
    sim.deliver()
    assert all(client.revisions(0) == [11] and client.revisions(1) == [] for client, _ in sim.clients)


def test_different_watches_are_not_shared() -> None:
    sim = Simulation()
    _, stream = sim.client()
    for request in (
        create(b"a"),
        create(b"b"),
        create(b"a", range_end=b"b"),
        create(b"a", prev_kv=True),
        create(b"a", filters=[0]),
        create(b"a", fragment=True),
        create(b"a", progress_notify=True),
    ):
        sim.shared.create(stream, request)
    sim.deliver()
    assert sim.shared.upstream_watches == 7
    sim.shared.create(stream, create(b"a", filters=[0, 0]))
    sim.deliver()
    assert sim.shared.upstream_watches == 7


def test_an_event_that_overtakes_the_create_response_is_not_lost() -> None:
    """The member queues events and create responses separately, and `deliver` passes one queue's next item or all.

    It starts at revision 10. `revisions(0)` lists the event revisions that a client's first watch received.
    """
    sim = Simulation()
    first_client, first = sim.client()
    sim.shared.create(first, create())
    sim.deliver()
    second_client, second = sim.client()
    sim.shared.create(second, create())
    sim.member.put(b"a")
    sim.deliver(sim.member.events)  # the group receives it before the second watch is confirmed
    assert second_client.received == []
    sim.deliver()
    assert first_client.revisions(0) == second_client.revisions(0) == [11]


def test_an_event_before_the_creation_of_a_watch_is_not_delivered() -> None:
    """The put (revision 11) precedes the second watch, but its event reaches the proxy after that watch's creation."""
    sim = Simulation()
    first_client, first = sim.client()
    sim.shared.create(first, create())
    sim.deliver()
    second_client, second = sim.client()
    sim.member.put(b"a")
    sim.shared.create(second, create())
    sim.deliver(sim.member.control)
    sim.deliver()
    assert (first_client.revisions(0), second_client.revisions(0)) == ([11], [])


def test_a_historical_watch_shares_an_equal_live_watch_after_catching_up() -> None:
    """A watch from a past revision has its own upstream watch until it has caught up.

    The member starts at revision 10, and key "a" was written at 3, 5, 7 and 9.
    """
    sim = Simulation()
    _, first = sim.client()
    sim.shared.create(first, create())
    client, second = sim.client()
    sim.shared.create(second, create(start_revision=3))
    sim.deliver()
    assert sim.shared.upstream_watches == 2
    sim.member.put(b"a")
    sim.deliver()
    assert sim.shared.upstream_watches == 1
    sim.member.put(b"a")
    sim.deliver()
    assert client.revisions(0) == [3, 5, 7, 9, 11, 12]


@pytest.mark.parametrize("leaver", [None, 1, 2])
def test_clients_that_resume_together_share_one_copy_of_what_they_missed(leaver) -> None:
    """Only the first has a copy of its own. The member still authorizes each, and none waits for another's turn."""
    sim, starts = Simulation(), [4, 4, 8, *[4, 5, 6] * 10]
    for start in starts:
        sim.shared.create(sim.client()[1], create(start_revision=start))
    assert sim.member.created == len(starts)
    for _ in starts:
        sim.deliver(sim.member.control)
    assert len(sim.member.events) == 2
    if leaver is not None:
        sim.shared.close(sim.clients.pop(leaver)[1])
        del starts[leaver]
    sim.member.put(b"a")
    sim.deliver()
    for (client, _), start in zip(sim.clients, starts, strict=True):
        assert client.revisions(0) == [one for one in (5, 7, 9, 11) if one >= start]
        assert sum(response.created for response in client.received) == 1
    assert len(sim.member.watches) == 1


def test_a_client_that_missed_little_does_not_share_the_history_of_one_that_missed_much() -> None:
    sim = Simulation()
    sim.member.revision = 12_000
    for start in (12_000, 2, 11_999, 3, 11_999):
        sim.shared.create(sim.client()[1], create(start_revision=start))
    for _ in sim.clients:
        sim.deliver(sim.member.control)
    upstreams = [stream.watches[0].upstream for _, stream in sim.clients]
    assert [upstream.start_revision for upstream in upstreams] == [12_000, 1, 11_998, 1, 11_998]
    assert len(set(upstreams)) == 3


def test_a_compaction_cancels_only_those_resuming_clients_that_it_overtakes() -> None:
    sim = Simulation()
    sim.member.compacted = 7
    for start in (4, 4, 6, 7, 8):
        sim.shared.create(sim.client()[1], create(start_revision=start))
    sim.deliver()
    outcomes = [client.received[-1].compact_revision or client.revisions(0) for client, _ in sim.clients]
    assert outcomes == [7, 7, 7, [7, 9], [9]]


def test_historical_watches_share_future_events() -> None:
    """Ten watches from revision 3 end up on one upstream watch, also after a failover (`lose_member`).

    The member starts at revision 10, and key "a" was written at 3, 5, 7 and 9.
    """
    sim = Simulation()
    clients = [sim.client() for _ in range(10)]
    for _, stream in clients:
        sim.shared.create(stream, create(start_revision=3))
    sim.deliver()
    assert len(sim.member.watches) == 1
    sim.lose_member()
    sim.deliver()
    assert len(sim.member.watches) == 1
    sim.member.put(b"a")
    sim.deliver()
    assert all(client.revisions(0) == [3, 5, 7, 9, 11] for client, _ in clients)


def lose_member_twice(sim: Simulation) -> None:
    """Lose the next member too, before it has confirmed the watch."""
    sim.lose_member()
    sim.lose_member()


def move_to_another_stream(sim: Simulation) -> None:
    before, sim.member = sim.shared, FakeMember()
    sim.shared = WatchMultiplexer(sim.member.receive)
    for _, stream in sim.clients:
        sim.shared.take_over(before, stream)


def send_events(sim: Simulation, watch_id: int, *revisions: int, fragment: bool = False) -> None:
    events = [mvccpb.Event(kv=mvccpb.KeyValue(key=b"a", mod_revision=number)) for number in revisions]
    response = pb.WatchResponse(header={"revision": 13}, watch_id=watch_id, events=events, fragment=fragment)
    sim.shared.on_response(response.SerializeToString())


def event_responses(client: FakeClient) -> list[tuple[int, list[int], bool]]:
    """Return the watch ID, the revisions and the `fragment` flag of each response with events, in order."""
    return [
        (response.watch_id, [event.kv.mod_revision for event in response.events], response.fragment)
        for response in client.received
        if response.events
    ]


def test_the_fragments_for_equal_watches_of_one_client_are_not_interleaved() -> None:
    """While a fragmented response is incomplete, etcd's Go client discards the responses of other watches."""
    sim = Simulation()
    client, stream = sim.client()
    for _ in range(2):
        sim.shared.create(stream, create(fragment=True))
    sim.deliver()
    (watch_id,) = sim.member.watches
    send_events(sim, watch_id, 11, fragment=True)
    send_events(sim, watch_id, 11, 12)
    assert event_responses(client) == [(0, [11], True), (0, [11, 12], False), (1, [11], True), (1, [11, 12], False)]


@pytest.mark.parametrize("interrupt", [Simulation.lose_member, lose_member_twice, move_to_another_stream])
def test_an_interrupted_fragmented_response_is_replaced_by_that_of_the_next_stream(interrupt) -> None:
    """The first of two watches, created at revision 10, loses its upstream stream after one fragment.

    The next stream sends an event of the other watch first, which must not arrive between fragments.
    """
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(fragment=True))
    sim.shared.create(stream, create())
    sim.deliver()
    fragmented, _ = sim.member.watches
    send_events(sim, fragmented, 11, 12, fragment=True)
    interrupt(sim)
    sim.deliver()
    fragmented, other = sim.member.watches
    assert sim.member.watches[fragmented].start_revision == 10
    send_events(sim, other, 11)
    send_events(sim, fragmented, 10, fragment=True)
    send_events(sim, fragmented, 10, 11, fragment=True)
    send_events(sim, fragmented, 12, 13)
    send_events(sim, fragmented, 14)
    assert event_responses(client) == [(1, [11], False), (0, [11], True), (0, [12, 13], False), (0, [14], False)]


@pytest.mark.parametrize("overtaking", [1, 2])
def test_a_joining_watch_receives_every_fragment_of_a_revision(overtaking: int) -> None:
    """One or both fragments of revision 11 overtake the confirmation of the second watch, created at revision 10."""
    sim = Simulation()
    (_, first), (client, second) = sim.client(), sim.client()
    sim.shared.create(first, create(fragment=True))
    sim.deliver()
    (watch_id,) = sim.member.watches
    sim.shared.create(second, create(fragment=True))
    for number in (1, 2):
        send_events(sim, watch_id, 11, fragment=number == 1)
        if number == overtaking:
            sim.deliver()
    assert event_responses(client) == [(0, [11], True), (0, [11], False)]


def test_a_slow_client_resumes_before_the_first_fragment_that_it_missed() -> None:
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(fragment=True))
    sim.deliver()
    (watch_id,) = sim.member.watches
    client.capacity_bytes = -1
    send_events(sim, watch_id, 11, fragment=True)
    send_events(sim, watch_id, 13)
    sim.settle()
    assert [watch.start_revision for watch in sim.member.watches.values()] == [10]


def test_a_watch_that_is_paused_as_it_joins_a_group_loses_no_events() -> None:
    """Revisions 11 and 12 overtake the confirmation of a watch, created at 10, whose client is not reading."""
    sim = Simulation()
    (_, first), (client, second) = sim.client(), sim.client()
    sim.shared.create(first, create())
    sim.deliver()
    client.capacity_bytes = -1
    sim.shared.create(second, create())
    confirmations, sim.member.control = sim.member.control, deque()
    group, _ = sim.member.watches
    for _ in range(2):
        sim.member.put(b"a")
        send_events(sim, group, sim.member.revision)
    sim.member.events.clear()
    sim.member.control = confirmations
    sim.settle()
    assert client.revisions(0) == [11, 12]


def test_a_watch_resumes_from_the_last_progress_notification() -> None:
    """The watch starts at revision 10 and sees no events, while other keys advance the store to 40.

    The proxy's periodic progress requests (`note_progress`) let it resume beyond the compaction at 20.
    """
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create())
    sim.deliver()
    for _ in range(3):
        sim.put_elsewhere(10)
        sim.shared.note_progress()
        sim.deliver()
    sim.member.compacted = 20
    sim.lose_member()
    sim.deliver()
    assert [response.created for response in client.received] == [True]
    (watch,) = sim.member.watches.values()
    assert 20 <= watch.start_revision <= sim.member.revision


def test_earlier_progress_notifications_do_not_advance_the_resume_revision_of_a_new_watch() -> None:
    """The member is lost while the new watch is still waiting for its historical events (3, 5, 7 and 9).

    `note_progress` is the proxy's periodic progress request, which has already reported revision 40.
    """
    sim = Simulation()
    _, first = sim.client()
    sim.shared.create(first, create(b"b"))
    sim.deliver()
    for _ in range(3):
        sim.put_elsewhere(10)
        sim.shared.note_progress()
        sim.deliver()
    client, second = sim.client()
    sim.shared.create(second, create(b"a", start_revision=2))
    sim.deliver(sim.member.control)
    for _ in range(3):
        sim.shared.note_progress()
    sim.lose_member()
    sim.deliver()
    assert client.revisions(0) == [3, 5, 7, 9]


def test_a_client_keeps_its_progress_when_it_moves_to_another_stream() -> None:
    """The watch starts at revision 10, and the proxy's progress requests (`note_progress`) follow the store to 40.

    `take_over` moves the client to another upstream stream, where it resumes beyond the compaction at 20.
    """
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create())
    sim.deliver()
    for _ in range(3):
        sim.put_elsewhere(10)
        sim.shared.note_progress()
        sim.deliver()
    other = Simulation()
    other.member.revision, other.member.compacted = sim.member.revision, 20
    other.shared.take_over(sim.shared, stream)
    other.deliver()
    other.member.put(b"a")
    other.deliver()
    assert client.revisions(0) == [41]


def test_a_watch_from_the_next_revision_does_not_block_progress_responses() -> None:
    """A client starts such a watch after it has read the current state, here at revision 10.

    A member ignores progress requests while a watch starts in the future. Watch ID -1 marks a progress response.
    """
    sim = Simulation()
    (first_client, first), (second_client, second) = sim.client(), sim.client()
    sim.shared.create(first, create(b"b"))
    sim.shared.create(second, create(b"a", start_revision=11))
    sim.deliver()
    sim.shared.request_progress(first)
    sim.deliver()
    assert first_client.received[-1].watch_id == -1
    sim.member.put(b"a")
    sim.deliver()
    assert [response.created for response in second_client.received] == [True, False]
    assert second_client.revisions(0) == [11]


def test_a_watch_refused_after_failover_ends_its_stream_with_unavailable() -> None:
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create())
    sim.deliver()
    sim.lose_member()
    sim.member.control.clear()
    refusal = pb.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason="invalid auth token")
    sim.shared.on_response(refusal.SerializeToString())
    assert client.ended is not None
    assert (client.ended.code, client.ended.message) == (Code.UNAVAILABLE, "the endpoint was lost: invalid auth token")


def test_a_slow_client_blocks_no_others_and_loses_no_events() -> None:
    """A client with too many unsent bytes gets no events until `settle` lets it read.

    The puts are revisions 11 to 16.
    """
    sim = Simulation()
    slow_client, first = sim.client()
    fast_client, second = sim.client()
    for stream in (first, second):
        sim.shared.create(stream, create())
    sim.deliver()
    slow_client.capacity_bytes = -1
    for _ in range(5):
        sim.member.put(b"a")
    sim.deliver()
    assert (slow_client.revisions(0), fast_client.revisions(0)) == ([], [11, 12, 13, 14, 15])
    sim.settle()
    sim.member.put(b"a")
    sim.settle()
    assert slow_client.revisions(0) == fast_client.revisions(0) == [11, 12, 13, 14, 15, 16]
    assert sim.shared.upstream_watches == 1


def test_a_forbidden_key_and_a_duplicate_watch_id_are_refused_as_a_member_would_refuse_them() -> None:
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a", watch_id=5))
    sim.shared.create(stream, create(b"forbidden"))
    sim.deliver()
    sim.shared.create(stream, create(b"b", watch_id=5))
    sim.deliver()
    assert [(response.watch_id, response.created, response.canceled) for response in client.received] == [
        (5, True, False),
        (-1, True, True),
        (-1, True, True),
    ]
    assert "permission denied" in client.received[1].cancel_reason
    assert client.received[2].cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    assert sim.shared.client_watches == 1


def test_a_watch_from_a_compacted_revision_is_cancelled() -> None:
    sim = Simulation()
    sim.member.compacted = 8
    client, stream = sim.client()
    sim.shared.create(stream, create(start_revision=3))
    sim.deliver()
    assert [(response.created, response.canceled, response.compact_revision) for response in client.received] == [
        (True, False, 0),
        (False, True, 8),
    ]
    assert sim.shared.client_watches == sim.shared.upstream_watches == 0


@pytest.mark.parametrize("client_count", [1, 2])
def test_a_cancel_response_has_the_current_revision(client_count: int) -> None:
    """The response matches what the member would send, although the proxy cancels the watch itself.

    Writes to other keys advance the member from revision 10 to 17. Watch ID -1 refuses the duplicate ID.
    """
    sim = Simulation()
    clients = [sim.client() for _ in range(client_count)]
    for _, stream in clients:
        sim.shared.create(stream, create(b"a", watch_id=4))
    sim.deliver()
    sim.put_elsewhere(7)
    client, stream = clients[0]
    sim.shared.cancel(stream, 4)
    sim.shared.create(stream, create(b"a", watch_id=4))  # the ID is free immediately
    sim.shared.create(stream, create(b"b", watch_id=4))
    sim.deliver()
    received = [
        (response.watch_id, response.created, response.canceled, response.header.revision)
        for response in client.received
    ]
    assert received == [(4, True, False, 10), (4, False, True, 17), (4, True, False, 17), (-1, True, True, 17)]
    sim.member.put(b"a")
    sim.deliver()
    assert client.revisions(4) == [18]
    assert sim.shared.upstream_watches == 1


def test_the_id_of_a_compacted_watch_stays_in_use_until_it_is_cancelled() -> None:
    """Watch 3 is ended by the compaction. Reusing its ID is refused until the client has cancelled it, as in etcd."""
    sim = Simulation()
    client, stream = sim.client()
    sim.member.compacted = 5
    sim.shared.create(stream, create(b"a", watch_id=3, start_revision=2))
    sim.deliver()
    sim.shared.create(stream, create(b"a", watch_id=3))
    sim.shared.cancel(stream, 3)
    sim.shared.create(stream, create(b"a", watch_id=3))
    sim.deliver()
    received = [(response.watch_id, response.created, response.canceled) for response in client.received]
    duplicate, cancelled, created = (-1, True, True), (3, False, True), (3, True, False)
    assert received == [(3, True, False), (3, False, True), duplicate, cancelled, created]


def test_cancelling_a_watch_does_not_affect_other_clients() -> None:
    """Each client's first watch has ID 0, and ID 9 does not exist. The upstream watch ends with its last client."""
    sim = Simulation()
    first_client, first = sim.client()
    second_client, second = sim.client()
    for stream in (first, second):
        sim.shared.create(stream, create())
    sim.shared.cancel(first, 0)  # before it is confirmed
    sim.shared.cancel(first, 9)
    sim.deliver()
    assert [(response.created, response.canceled) for response in first_client.received] == [
        (True, False),
        (False, True),
    ]
    sim.member.put(b"a")
    sim.deliver()
    assert (first_client.revisions(0), second_client.revisions(0)) == ([], [11])
    sim.shared.cancel(second, 0)
    sim.deliver()
    assert sim.member.watches == {}
    sim.shared.create(second, create())
    assert list(second.watches) == [1]


def test_requests_reach_the_member_in_the_clients_order() -> None:
    """This includes cancelling an unconfirmed watch. Otherwise progress could overtake the cancel response."""
    sent = list[str]()
    shared = WatchMultiplexer(
        lambda data: sent.append(str(pb.WatchRequest.FromString(data).WhichOneof("request_union")))
    )
    stream = shared.open(FakeClient())
    shared.create(stream, create(watch_id=1))
    for _ in range(2):
        shared.cancel(stream, 1)
    shared.request_progress(stream)
    assert sent == ["create_request", "cancel_request", "progress_request"]
    shared.resend()
    assert sent == ["create_request", "cancel_request", "progress_request"] * 2


def test_a_client_that_watches_a_future_revision_gets_a_private_stream() -> None:
    """A watch from a future revision blocks progress responses (watch ID -1) for its whole upstream stream.

    `on_future` reports its client, and `take_over` moves it to a stream of its own, where its watches resume. Both fake
    members start at revision 10.
    """
    moved: list[DownstreamWatches] = []
    sim = Simulation(on_future=moved.append)
    private_member = FakeMember()
    private = WatchMultiplexer(private_member.receive)
    first_client, first = sim.client()
    second_client, second = sim.client()
    sim.shared.create(first, create(b"a", watch_id=1))
    sim.shared.create(second, create(b"a", watch_id=1))
    sim.deliver()
    sim.member.put(b"a")
    private_member.put(b"a")
    sim.deliver()
    sim.shared.create(first, create(b"b", watch_id=2, start_revision=13))
    sim.shared.cancel(first, 99)
    sim.shared.request_progress(first)
    sim.deliver()
    assert moved == [first]
    private.take_over(sim.shared, first)
    for key in (b"b", b"a", b"b"):  # 12, 13, 14
        sim.member.put(key)
        private_member.put(key)
    while private_member.control or private_member.events:
        private.on_response((private_member.control or private_member.events).popleft())
    sim.shared.request_progress(second)
    sim.deliver()
    assert (first_client.revisions(1), first_client.revisions(2)) == ([11, 13], [14])
    # The client's own progress request is blocked by its own watch, as it would be without a proxy.
    assert [(response.watch_id, response.created) for response in first_client.received if not response.events] == [
        (1, True),
        (2, True),
    ]
    # The member dropped one progress request, so its next response is ambiguous and the request is repeated.
    assert (second_client.revisions(1), second_client.received[-1].watch_id) == ([11, 13], 1)
    sim.shared.retry_progress()
    sim.deliver()
    assert second_client.received[-1].watch_id == -1
    sim.shared.retry_progress()
    assert not sim.member.events
    private.close(first)
    assert private_member.watches == {}


@pytest.mark.parametrize("is_unconfirmed", [True, False])
def test_a_client_moved_to_a_private_stream_gets_pending_cancel_responses(is_unconfirmed: bool) -> None:
    """A watch from the future revision 99 moves its client to an upstream stream of its own (`on_future`).

    Every earlier create and cancel still gets its response, whether or not the member had confirmed the first watch.
    """
    sim = Simulation(on_future=lambda moved: private.take_over(sim.shared, moved))
    private_member = FakeMember()
    private = WatchMultiplexer(private_member.receive)
    client, stream = sim.client()

    sim.shared.create(stream, create(watch_id=1))
    if not is_unconfirmed:
        sim.deliver()
    sim.shared.cancel(stream, 1)
    sim.shared.create(stream, create(watch_id=1 if not is_unconfirmed else 2))
    sim.shared.cancel(stream, 2)
    sim.shared.create(stream, create(watch_id=3, start_revision=99))
    sim.deliver()
    while private_member.control or private_member.events:
        private.on_response((private_member.control or private_member.events).popleft())
    received = sorted((response.watch_id, response.created, response.canceled) for response in client.received)
    expected = [(3, True, False)]
    if is_unconfirmed:
        expected += [(1, True, False), (1, False, True), (2, True, False), (2, False, True)]
    else:
        expected += [(1, True, False), (1, False, True), (1, True, False)]
    assert received == sorted(expected)


def test_progress_is_reported_after_all_earlier_events() -> None:
    """A response with watch ID -1 answers a progress request."""
    sim = Simulation()
    first_client, first = sim.client()
    second_client, second = sim.client()
    sim.shared.request_progress(first)  # no watches, so no response
    sim.shared.create(first, create())
    sim.shared.create(second, create())
    sim.deliver()
    sim.member.put(b"a")
    sim.shared.request_progress(first)
    sim.deliver()
    assert [(response.watch_id, response.header.revision) for response in first_client.received[-1:]] == [(-1, 11)]
    assert second_client.received[-1].watch_id == 0
    first_client.capacity_bytes = -1
    sim.member.put(b"a")
    sim.shared.request_progress(first)
    sim.deliver()
    assert first_client.revisions(0) == [11]
    assert first_client.received[-1].header.revision == 11
    sim.settle()
    sim.shared.request_progress(first)
    sim.settle()
    assert first_client.revisions(0) == [11, 12]
    assert (first_client.received[-1].watch_id, first_client.received[-1].header.revision) == (-1, 12)


def test_progress_is_reported_after_failover_without_new_events() -> None:
    """Members ignore progress requests while a watch's start revision is in the future, so a resumed watch must not
    start there. The member is at revision 10, and watch ID -1 marks a progress response.
    """
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    sim.lose_member()
    sim.deliver()
    sim.shared.request_progress(stream)
    sim.deliver()
    assert (client.received[-1].watch_id, client.received[-1].header.revision) == (-1, 10)


@pytest.mark.parametrize("is_requested", [False, True])
@pytest.mark.parametrize("last", ["event", "confirmation", "progress"])
def test_progress_does_not_go_backwards_at_a_member_that_lags(last, is_requested) -> None:
    """The client has learnt of revision 12 in one of three ways, and its watch then moves to a member at 11."""
    sim = Simulation()
    client, stream = sim.client()

    def report() -> None:
        sim.member.events.append(sim.member._response(-1 if is_requested else next(iter(sim.member.watches))))
        sim.deliver()

    if last == "confirmation":
        sim.put_elsewhere(2)
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    if last != "confirmation":
        sim.put_elsewhere(1)
        sim.member.put(b"a" if last == "event" else b"b")
    if last == "progress":
        sim.shared.request_progress(stream)
    sim.deliver()
    assert client.received[-1].header.revision == 12
    client.received.clear()

    sim.member.revision = 11
    sim.lose_member()
    sim.deliver()
    if is_requested:
        sim.shared.request_progress(stream)
    report()
    assert client.received == []
    sim.member.revision = 12
    if is_requested:
        sim.shared.retry_progress()
        sim.deliver()
    else:
        report()
    assert [response.header.revision for response in client.received] == [12]


def test_a_client_that_is_ahead_of_the_member_does_not_hold_back_the_progress_of_another() -> None:
    sim = Simulation()
    (ahead, first), (other, second) = sim.client(), sim.client()
    sim.shared.create(first, create(b"a"))
    sim.shared.create(second, create(b"b"))
    sim.member.put(b"a")
    sim.deliver()
    sim.lose_member(lag=1)
    sim.deliver()
    for stream in (first, second):
        sim.shared.request_progress(stream)
        sim.member.events.append(sim.member._response(-1))
    sim.deliver()
    assert [client.received[-1].watch_id for client in (ahead, other)] == [0, -1]


def test_dropped_progress_requests_do_not_block_later_ones() -> None:
    """The member drops the first client's requests. A response with watch ID -1 answers the second client's."""
    sim = Simulation()
    (_, first), (client, second) = sim.client(), sim.client()
    for stream in (first, second):
        sim.shared.create(stream, create(b"a"))
    sim.deliver()
    for _ in range(10):
        sim.shared.request_progress(first)
    sim.member.events.clear()
    sim.shared.close(first)
    for _ in range(2):
        sim.shared.retry_progress()
    sim.shared.request_progress(second)
    sim.deliver()
    assert client.received[-1].watch_id == -1


def test_a_stale_progress_response_does_not_cover_a_newer_watch() -> None:
    """The late response predates the second watch, so the client gets only the first watch's create response."""
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    sim.shared.request_progress(stream)
    for _ in range(2):
        sim.shared.retry_progress()  # the member is slow, and has dropped nothing
    sim.shared.create(stream, create(b"b", start_revision=2))
    sim.shared.request_progress(stream)
    slow, sim.member.events = sim.member.events, deque()
    sim.deliver(slow)
    assert [response.watch_id for response in client.received] == [0]


@pytest.mark.parametrize("dropped", [0, 5])
@pytest.mark.parametrize("later_revisions", [0, 1])
def test_a_late_progress_response_does_not_precede_the_events_of_a_recreated_watch(dropped, later_revisions) -> None:
    """The watch is paused at revision 11. Its new confirmation overtakes the responses to another client's requests."""
    sim = Simulation()
    (client, stream), (_, other) = sim.client(), sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.shared.create(other, create(b"b"))
    sim.deliver()
    for _ in range(dropped):
        sim.shared.request_progress(other)
    sim.member.events.clear()
    client.capacity_bytes = -1
    sim.member.put(b"a")
    sim.deliver()
    sim.shared.request_progress(other)
    for _ in range(2):
        sim.shared.retry_progress()
    sim.put_elsewhere(later_revisions)
    sim.shared.request_progress(stream)
    client.capacity_bytes = limits.WATCH_STREAM_UNSENT_BYTES
    sim.shared.drained(stream)
    sim.deliver()
    assert [(response.watch_id, len(response.events)) for response in client.received[1:]] == [(0, 1), (-1, 0)]


def test_a_resumed_watch_is_cancelled_only_by_a_compaction_beyond_its_resume_revision() -> None:
    """The watch starts at revision 10 and survives a failover with a compaction at 11.

    It then sees revision 21, so a failover with a compaction at 30 cancels it. `put_elsewhere(10)` adds 10 revisions on
    other keys.
    """
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    sim.put_elsewhere(10)
    sim.member.compacted = 11
    sim.lose_member()
    sim.deliver()
    sim.member.put(b"a")
    sim.deliver()
    assert client.revisions(0) == [21]
    sim.member.compacted = 30
    sim.put_elsewhere(10)
    sim.lose_member()
    sim.deliver()
    assert client.received[-1].compact_revision == 30


@pytest.mark.parametrize("source", ["requested progress", "notification", "the proxy's progress"])
@pytest.mark.parametrize(("compacted", "is_cancelled"), [(21, False), (22, True)])
def test_a_resumed_watch_survives_a_compaction_of_the_revisions_that_it_has_passed(source, compacted, is_cancelled):
    """The quiet watch starts at revision 10, and is known to have reached 20 when its member is lost."""
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    sim.put_elsewhere(10)
    if source == "requested progress":
        sim.shared.request_progress(stream)
    elif source == "notification":
        sim.member.events.append(sim.member._response(*sim.member.watches))
    else:
        for _ in range(3):
            sim.shared.note_progress()
            sim.deliver()
    sim.deliver()
    sim.member.put(b"a")
    sim.put_elsewhere(5)
    sim.member.compacted = compacted
    sim.lose_member()
    sim.deliver()
    assert any(response.canceled for response in client.received) == is_cancelled
    assert client.revisions(0) == ([] if is_cancelled else [21])


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_premature_progress_response_does_not_hide_compacted_events(is_resumed):
    """Before 3.5.8, etcd reports progress even if a watch lags. This one lacks revision 11 when that is compacted."""
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    if is_resumed:
        sim.lose_member()
        sim.deliver()
    member = sim.member
    member.put(b"a")
    member.events.clear()
    sim.put_elsewhere(9)
    sim.shared.request_progress(stream)
    member.compacted = 15
    member.events.append(member._response(*member.watches, canceled=True, compact_revision=15))
    sim.deliver()
    assert client.received[-1].compact_revision == 15


def test_a_compacted_watch_does_not_block_the_progress_responses_of_other_clients() -> None:
    """A response with watch ID -1 answers a progress request."""
    sim = Simulation()
    sim.member.compacted = 8
    (_, first), (client, second) = sim.client(), sim.client()
    sim.shared.create(first, create(b"a", start_revision=3))
    sim.shared.create(second, create(b"b"))
    sim.deliver()
    sim.shared.request_progress(second)
    sim.deliver()
    assert client.received[-1].watch_id == -1


def test_the_end_of_the_upstream_stream_ends_all_client_streams() -> None:
    sim = Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create())
    error = RpcError(Code.UNAVAILABLE, "lost")
    sim.shared.lost(error)
    assert client.ended == error
    sim.shared.close(stream)
    assert sim.shared.is_empty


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
    """Three clients create, cancel, stall and read in a random order, with puts, failovers and reordered responses.

    Each watch must receive exactly the matching events of the member's log, or a prefix if it was cancelled.
    """
    sim = Simulation()
    for _ in range(3):
        sim.client()
    requested: dict[tuple[int, int], Any] = {}
    cancelled: set[tuple[int, int]] = set()
    for step, *arguments in steps:
        if step == "put":
            sim.catch_up()
            sim.member.put(arguments[0])
        elif step == "lose":
            sim.catch_up()
            sim.lose_member(arguments[0])
        elif step == "note":
            sim.shared.note_progress()
        elif step == "create":
            number, key, start = arguments
            stream = sim.clients[number][1]
            fields = {"range_end": b"\0"} if key == b"*" else {}
            before = set(stream.watches)
            sim.shared.create(stream, create(key, start_revision=start, **fields))
            [watch_id] = set(stream.watches) - before
            requested[number, watch_id] = (key, start)
        elif step == "cancel":
            number, watch_id = arguments
            if watch_id in sim.clients[number][1].watches:
                cancelled.add((number, watch_id))
            sim.shared.cancel(sim.clients[number][1], watch_id)
        elif step in ("control", "events"):
            sim.deliver(getattr(sim.member, step))
        elif step == "stall":
            sim.clients[arguments[0]][0].capacity_bytes = -1
        elif step == "read":
            sim.clients[arguments[0]][0].capacity_bytes = limits.WATCH_STREAM_UNSENT_BYTES
            sim.shared.drained(sim.clients[arguments[0]][1])
        else:
            sim.shared.request_progress(sim.clients[arguments[0]][1])
    sim.catch_up()
    sim.settle()
    for (number, watch_id), (key, start) in requested.items():
        client = sim.clients[number][0]
        created = client.created_at(watch_id)
        assert created is not None
        low = start or created + 1
        expected = [revision for revision, changed in sim.member.log if revision >= low and key in (b"*", changed)]
        received = client.revisions(watch_id)
        if (number, watch_id) in cancelled:
            assert received == expected[: len(received)]
        else:
            assert received == expected
    _check_progress(sim, requested)


def _check_progress(sim: Simulation, requested: dict[tuple[int, int], Any]) -> None:
    """Check that no older event follows a progress response."""
    for number, (client, _) in enumerate(sim.clients):
        progress_revision = 0
        for response in client.received:
            if response.watch_id == -1 and not response.created:
                progress_revision = response.header.revision
            start = requested.get((number, response.watch_id), (b"", 0))[1]
            for event in response.events:
                assert event.kv.mod_revision > progress_revision or start, (
                    "an event arrived after a progress response that covers it"
                )


def test_a_malformed_response_raises_a_decode_error() -> None:
    sim = Simulation()
    with pytest.raises(DecodeError):
        sim.shared.on_response(b"\xff\xff")


def test_the_events_buffered_for_joining_watches_do_not_pile_up() -> None:
    """Equal watches form a group on one upstream watch, which keeps `recent` events for watches still being created.

    Here one is being created at all times, because each create response is delayed by one iteration.
    """
    sim = Simulation()
    client, stream = sim.client()
    request, member = pb.WatchCreateRequest(key=b"a"), sim.member
    sim.shared.create(stream, request)
    for _ in range(50):
        confirmations, member.control = member.control, deque()
        sim.shared.create(stream, request)
        member.put(b"a")
        group_events = [event for event in member.events if pb.WatchResponse.FromString(event).watch_id == 1]
        member.events.clear()
        for response in (*confirmations, *group_events):
            sim.shared.on_response(response)
    (group,) = sim.shared._subscriptions.upstream.groups.values()
    assert len(group.recent) <= 2
    for watch_id in range(50):
        assert client.revisions(watch_id) == list(range(client.created_at(watch_id) + 1, member.revision + 1))
