"""Watch behaviour as clients see it, following etcd's `v3rpc/watch.go` and `mvcc/watchable_store.go`."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode import errors, limits
from dualmode.member.watch.hub import interval_of
from dualmode.member.watch.watcher import WatchBounds
from dualmode.runtime.conditions import Conditions
from tests.member.watch.fakes import FakeStream, WatchHarness


def events_of(responses: list[Any]) -> list[tuple[int, int, bytes, int]]:
    """Return (watch ID, type, key, revision) for every event."""
    return [
        (response.watch_id, event.type, event.kv.key, event.kv.mod_revision)
        for response in responses
        for event in response.events
    ]


# --- Creating ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "range_end", "expected"),
    [
        (b"a", b"", (b"a", b"a\0")),
        (b"", b"", (b"\0", b"\0\0")),
        (b"a", b"b", (b"a", b"b")),
        (b"a", b"\0", (b"a", None)),
        (b"", b"\0", (b"\0", None)),
        (b"\0", b"\0", (b"\0", None)),
        (b"", b"a", (b"\0", b"a")),
        (b"a", b"a", None),
        (b"b", b"a", None),
    ],
)
def test_a_key_range_maps_to_an_interval(key: bytes, range_end: bytes, expected: object) -> None:
    """Intervals are half-open, with None for no upper bound.

    An empty key means the zero byte, and an empty range is None.
    """
    assert interval_of(key, range_end) == expected


def test_the_created_response_comes_first_with_the_current_revision() -> None:
    watches = WatchHarness()
    watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    (created,) = client.take_responses()
    assert (created.created, created.canceled, created.watch_id) == (True, False, 0)
    assert created.header.revision == 2
    # The IDs and the term are fixed by the harness.
    assert (created.header.cluster_id, created.header.member_id, created.header.raft_term) == (0xC0FFEE, 0xBEEF, 7)
    watches.put(b"a")
    (response,) = client.take_responses()
    assert events_of([response]) == [(0, 0, b"a", 3)]  # watch ID, PUT, key, revision
    assert response.header.revision == 3
    assert not response.created


def test_automatic_watch_ids_count_from_zero_and_skip_those_in_use() -> None:
    """A requested ID of 0 means that the server chooses one."""
    watches = WatchHarness()
    client, stream = watches.open()
    for requested_id in (0, 1, 0, 0, -7, 0):
        watches.create(stream, key=b"a", watch_id=requested_id)
    assert [response.watch_id for response in client.take_responses()] == [0, 1, 2, 3, -7, 4]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"a", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"a", "watch_id": 5}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"key": b"a", "start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        (
            {"key": b"b", "range_end": b"a", "start_revision": -1},
            "etcdserver: mvcc: required revision has been compacted",
        ),
        ({"key": b"b", "range_end": b"a", "watch_id": 5}, "mvcc: watcher range is empty"),
    ],
)
def test_a_rejected_creation_leaves_the_stream_unchanged(fields: dict[str, Any], reason: str) -> None:
    """The response has watch ID -1 and the reason. A negative revision is reported first, then an empty range."""
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", watch_id=5)
    client.take_responses()
    watches.create(stream, **fields)
    (refused,) = client.take_responses()
    assert (refused.created, refused.canceled, refused.watch_id, refused.cancel_reason) == (True, True, -1, reason)
    assert refused.header.revision == 1
    assert watches.hub.watchers == 1
    watches.put(b"a")
    assert events_of(client.take_responses()) == [(5, 0, b"a", 2)]  # watch ID, PUT, key, revision


def test_watchers_per_stream_are_limited() -> None:
    watches = WatchHarness(bounds=WatchBounds(watchers_per_stream=2))
    client, stream = watches.open()
    for _ in range(3):
        watches.create(stream, key=b"a")
    assert [response.canceled for response in client.take_responses()] == [False, False, True]
    watches.hub.cancel(stream, 0)
    watches.create(stream, key=b"a")
    assert client.take_responses()[-1].watch_id == 2


# --- Events --------------------------------------------------------------------------------------------------


def test_all_events_of_a_revision_are_in_one_response() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", range_end=b"b")
    client.take_responses()
    watches.write((b"a1", b"1"), (b"b", b"2"), (b"a2", b"3"))  # one transaction
    (response,) = client.take_responses()
    assert events_of([response]) == [(0, 0, b"a1", 2), (0, 0, b"a2", 2)]  # watch ID, PUT, key, revision


def test_commits_of_one_apply_batch_share_a_response() -> None:
    """An apply batch is the log entries that are applied together.

    Its revisions reach the watchers in one `publish`.
    """
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    client.take_responses()
    commits = [watches.history.write((key, b"v")) for key in (b"a", b"a", b"z")]
    watches.hub.publish([commit for commit in commits if commit])
    (response,) = client.take_responses()
    assert events_of([response]) == [(0, 0, b"a", 2), (0, 0, b"a", 3)]  # watch ID, PUT, key, revision
    assert response.header.revision == 4


def test_a_large_batch_is_split_between_revisions_with_matching_headers() -> None:
    """Three revisions are published together, but only one fits each 100-byte response.

    Its header names that revision.
    """
    watches = WatchHarness(bounds=WatchBounds(response_bytes=100))
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    client.take_responses()
    commits = [watches.history.write((b"a", b"v" * 60)) for _ in range(3)]
    watches.hub.publish([commit for commit in commits if commit])
    assert [response.header.revision for response in client.take_responses()] == [2, 3, 4]


def test_a_delete_event_has_only_the_key_and_the_mod_revision() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    client.take_responses()
    watches.put(b"a", b"1")
    watches.put(b"a", b"2")
    watches.delete(b"a")
    events = [response.events[0] for response in client.take_responses()]
    assert [event.HasField("prev_kv") for event in events] == [False, False, False]
    assert (events[2].type, events[2].kv.key, events[2].kv.mod_revision) == (1, b"a", 4)
    assert (events[2].kv.version, events[2].kv.create_revision, events[2].kv.value) == (0, 0, b"")


def test_prev_kv_is_included_on_request() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", prev_kv=True)
    client.take_responses()
    watches.put(b"a", b"1")
    watches.put(b"a", b"2")
    watches.delete(b"a")
    events = [response.events[0] for response in client.take_responses()]
    assert [event.prev_kv.value for event in events] == [b"", b"1", b"2"]
    assert not events[0].HasField("prev_kv")


@pytest.mark.parametrize(
    ("filters", "expected"), [([], [2, 3]), ([0], [3]), ([1], [2]), ([0, 1], []), ([0, 0], [3]), ([77], [2, 3])]
)
def test_filters_drop_matching_event_types(filters: list[int], expected: list[int]) -> None:
    """Filter 0 is NOPUT, 1 is NODELETE, and unknown ones are ignored.

    The put is revision 2 and the deletion revision 3.
    """
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", filters=filters)
    client.take_responses()
    watches.put(b"a")
    watches.delete(b"a")
    responses = client.take_responses()
    assert [revision for *_, revision in events_of(responses)] == expected
    assert len(responses) == len(expected), "nothing is sent when everything was filtered out"


def test_a_future_start_revision_receives_no_earlier_events() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=4)
    watches.create(stream, key=b"a", start_revision=2)
    client.take_responses()
    for _ in range(4):
        watches.put(b"a")
    assert [(watch_id, revision) for watch_id, _, _, revision in events_of(client.take_responses())] == [
        (1, 2),
        (1, 3),
        (0, 4),
        (1, 4),
        (0, 5),
        (1, 5),
    ]


def test_responses_are_fragmented_only_on_request() -> None:
    watches = WatchHarness(fragment_bytes=200)
    client, stream = watches.open()
    watches.create(stream, key=b"a", range_end=b"b")
    watches.create(stream, key=b"a", range_end=b"b", fragment=True)
    client.take_responses()
    watches.write(*((b"a%d" % number, b"v" * 100) for number in range(3)))
    unfragmented, *parts = client.take_responses()
    assert len(unfragmented.events) == 3
    assert [part.fragment for part in parts] == [True, True, False]
    assert [len(part.events) for part in parts] == [1, 1, 1]


# --- Canceling -----------------------------------------------------------------------------------------------


def test_a_canceled_watch_receives_no_events() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    watches.put(b"a")
    client.take_responses()
    watches.hub.cancel(stream, 0)
    watches.put(b"a")
    (canceled,) = client.take_responses()
    assert (canceled.canceled, canceled.created, canceled.watch_id, canceled.header.revision) == (True, False, 0, 2)
    watches.hub.cancel(stream, 0)
    watches.hub.cancel(stream, 99)
    assert client.take_responses() == []
    assert watches.hub.watchers == 0


def test_closing_a_stream_removes_all_its_watchers() -> None:
    watches = WatchHarness()
    watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    watches.create(stream, key=b"a", range_end=b"c")
    watches.create(stream, key=b"a", start_revision=1)
    watches.hub.close_stream(stream)
    watches.hub.close_stream(stream)
    assert (watches.hub.streams, watches.hub.watchers, watches.hub.slow_watchers, watches.hub.synced.size) == (
        0,
        0,
        0,
        0,
    )
    client.take_responses()
    watches.put(b"a")
    watches.catch_up()
    assert client.take_responses() == []


# --- History -------------------------------------------------------------------------------------------------


def test_a_past_start_revision_replays_history_in_order() -> None:
    """The watcher counts as slow until `catch_up` has sent the history. Events are (watch ID, type, key, revision)."""
    watches = WatchHarness()
    for key in (b"a", b"b", b"a"):
        watches.put(key)
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=2, prev_kv=True)
    assert watches.wakes == 1  # the background catch-up task was woken
    assert [response.created for response in client.take_responses()] == [True]
    assert watches.hub.slow_watchers == 1
    watches.catch_up()
    (response,) = client.take_responses()
    assert events_of([response]) == [(0, 0, b"a", 2), (0, 0, b"a", 4)]
    assert response.events[1].prev_kv.mod_revision == 2
    assert response.header.revision == 4
    assert watches.hub.slow_watchers == 0
    watches.put(b"a")
    assert events_of(client.take_responses()) == [(0, 0, b"a", 5)]


def test_changes_made_while_catching_up_come_once_and_in_order() -> None:
    watches = WatchHarness()
    for _ in range(3):
        watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=2)
    watches.put(b"a")
    watches.catch_up()
    watches.put(b"a")
    assert [revision for *_, revision in events_of(client.take_responses())] == [2, 3, 4, 5, 6]


@pytest.mark.parametrize("start_revision", [1, 2, 3])
def test_a_watch_from_a_compacted_revision_is_created_and_then_canceled(start_revision: int) -> None:
    watches = WatchHarness()
    for _ in range(5):
        watches.put(b"a")
    watches.history.compacted = 4
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=start_revision, watch_id=3)
    watches.catch_up()
    created, canceled = client.take_responses()
    assert (created.created, created.canceled, created.header.revision) == (True, False, 6)
    assert (canceled.watch_id, canceled.canceled, canceled.created) == (3, True, False)
    assert (canceled.compact_revision, canceled.header.revision, canceled.cancel_reason) == (4, 0, "")
    assert watches.hub.slow_watchers == 0
    # The id stays taken until the client cancels it, as in etcd.
    watches.create(stream, key=b"a", watch_id=3)
    watches.hub.cancel(stream, 3)
    watches.create(stream, key=b"a", watch_id=3)
    assert [(response.watch_id, response.created, response.canceled) for response in client.take_responses()] == [
        (-1, True, True),
        (3, False, True),
        (3, True, False),
    ]


def test_a_watch_can_start_at_the_compacted_revision() -> None:
    watches = WatchHarness()
    for _ in range(5):
        watches.put(b"a")
    watches.history.compacted = 4
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=4)
    watches.catch_up()
    assert [revision for *_, revision in events_of(client.take_responses())] == [4, 5, 6]


def test_watchers_catch_up_or_are_canceled_after_a_snapshot_install() -> None:
    """A snapshot from the leader advances the store, and the skipped revisions are either replayed or compacted."""
    watches = WatchHarness()
    watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    watches.create(stream, key=b"a", start_revision=100)
    client.take_responses()
    for _ in range(3):
        watches.history.write((b"a", b"v"))
    watches.hub.replace_history(watches.history)
    watches.catch_up()
    watches.put(b"a")
    assert events_of(client.take_responses()) == [(0, 0, b"a", revision) for revision in (3, 4, 5, 6)]
    for _ in range(3):
        watches.history.write((b"a", b"v"))
    watches.history.compacted = 8
    watches.hub.replace_history(watches.history)
    watches.catch_up()
    (canceled,) = client.take_responses()
    assert (canceled.watch_id, canceled.compact_revision) == (0, 8)
    assert (watches.hub.revision, watches.hub.slow_watchers) == (9, 0)


# --- Slow streams --------------------------------------------------------------------------------------------


def open_stalled_stream(watches: WatchHarness, **fields: Any) -> tuple[FakeStream, Any]:
    """Open a stream that watches "a" and whose client has stopped reading."""
    client, stream = watches.open()
    watches.create(stream, key=b"a", **fields)
    client.take_responses()
    client.is_stalled = True
    return client, stream


def test_a_stalled_stream_is_bounded_and_gets_everything_when_it_drains() -> None:
    """One client stops reading, so its watcher pauses at the buffer limit and later reads the rest from history."""
    watches = WatchHarness()
    slow, slow_stream = open_stalled_stream(watches)
    fast, fast_stream = watches.open()
    watches.create(fast_stream, key=b"a")
    fast.take_responses()
    value = b"v" * 10_000
    for _ in range(200):
        watches.put(b"a", value)
        assert len(fast.take_responses()) == 1, "other streams are not delayed"
    assert slow.peak_unsent_bytes < limits.WATCH_STREAM_UNSENT_BYTES + 11_000
    assert (watches.hub.slow_watchers, slow_stream.lagging) == (1, 1)
    assert watches.catch_up() == 0, "catch-up waits while the stream is full"
    slow.drain()
    watches.catch_up()
    assert [revision for *_, revision in events_of(slow.take_responses())] == list(range(2, 202))
    assert watches.hub.slow_watchers == 0


def test_excess_output_is_deferred_to_the_next_event_loop_iteration() -> None:
    """Data sent in the current iteration does not count as unsent yet, so it needs a limit of its own."""
    watches = WatchHarness(bounds=WatchBounds(turn_bytes=4 * limits.WATCH_STREAM_UNSENT_BYTES))
    client, stream = watches.open()
    for _ in range(20):
        watches.create(stream, key=b"a")
    client.take_responses()
    watches.put(b"a", b"v" * limits.WATCH_STREAM_UNSENT_BYTES)
    assert 4 <= len(client.sent) <= 6
    assert watches.wakes > 0, "the hub must wake itself, because a stream that was never full reports no drain"
    while watches.hub.has_catching_up:
        sent = len(client.sent)
        watches.hub.catch_up()
        assert len(client.sent) - sent <= 6
    assert sorted(watch_id for watch_id, *_ in events_of(client.take_responses())) == list(range(20))


def test_a_stream_that_drains_without_notification_resumes_on_the_next_tick() -> None:
    """The periodic `tick` finds that a stalled client has read its data, even if the drain callback never ran."""
    watches = WatchHarness()
    client, _ = open_stalled_stream(watches)
    for _ in range(100):
        watches.put(b"a", b"v" * 10_000)
    sent = len(client.sent)
    client.unsent_bytes = 0
    watches.hub.tick(1.0)
    watches.catch_up()
    assert len(client.sent) > sent
    client.drain()
    watches.catch_up()
    assert [revision for *_, revision in events_of(client.take_responses())] == list(range(2, 102))


def test_a_watcher_stalled_past_a_compaction_is_canceled() -> None:
    watches = WatchHarness()
    client, stream = open_stalled_stream(watches)
    for _ in range(100):
        watches.put(b"a", b"v" * 10_000)
    watches.history.compacted = 100
    client.drain()
    watches.catch_up()
    *_, last = client.take_responses()
    assert (last.canceled, last.compact_revision, last.header.revision) == (True, 100, 0)
    assert (watches.hub.slow_watchers, stream.lagging) == (0, 0)


def test_watchers_without_events_on_a_full_stream_stay_synced() -> None:
    """Only the watcher of "a" (ID 0) misses events and starts lagging. The watcher of "b" needs no catch-up."""
    watches = WatchHarness()
    client, stream = open_stalled_stream(watches)
    watches.create(stream, key=b"b")
    for _ in range(100):
        watches.put(b"a", b"v" * 10_000)
    assert stream.lagging == 1
    watches.hub.cancel(stream, 0)
    assert stream.lagging == 0
    client.drain()
    assert watches.catch_up() == 0


# --- Progress ------------------------------------------------------------------------------------------------


def progress_of(responses: list[Any]) -> list[tuple[int, int]]:
    """Return (watch ID, revision) for every progress notification."""
    return [
        (response.watch_id, response.header.revision)
        for response in responses
        if not (response.events or response.created or response.canceled)
    ]


def test_a_progress_request_gets_a_response_once_all_watchers_are_synced() -> None:
    """The watcher of "b" starts in the past, which defers the response.

    Progress is (watch ID, revision), -1 for all.
    """
    watches = WatchHarness()
    watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a")
    watches.create(stream, key=b"b", start_revision=1)
    client.take_responses()
    watches.hub.request_progress(stream)
    assert client.take_responses() == []
    watches.put(b"a")
    watches.catch_up()
    assert progress_of(client.take_responses()) == [(-1, 3)]
    watches.hub.request_progress(stream)
    assert progress_of(client.take_responses()) == [(-1, 3)]


def test_a_progress_request_without_watchers_gets_no_response() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    watches.hub.request_progress(stream)
    assert client.take_responses() == []


@pytest.mark.parametrize(("start_revision", "is_reported"), [(2, True), (3, False)])
def test_progress_never_resumes_a_client_before_its_start_revision(start_revision: int, is_reported: bool) -> None:
    """A client resumes after the reported revision, so progress is withheld while that is before its start."""
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=start_revision, progress_notify=True)
    client.take_responses()
    watches.hub.request_progress(stream)
    watches.hub.tick(600.0)
    # (watch ID, revision): the requested response, then the periodic one.
    assert progress_of(client.take_responses()) == ([(-1, 1), (0, 1)] if is_reported else [])


def test_progress_notifications_go_to_idle_watchers() -> None:
    """Every 600 s, a watcher with `progress_notify` is notified unless it had an event in that interval.

    `tick` takes the current time, and progress is (watch ID, revision).
    """
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, now=10.0, key=b"a", progress_notify=True)
    watches.create(stream, now=10.0, key=b"b", progress_notify=True)
    watches.create(stream, now=10.0, key=b"c")
    watches.put(b"a")
    client.take_responses()
    watches.hub.tick(609.9)
    assert client.take_responses() == []
    watches.hub.tick(610.0)
    assert progress_of(client.take_responses()) == [(1, 2)]
    watches.hub.tick(1210.0)
    assert progress_of(client.take_responses()) == [(0, 2), (1, 2)]
    watches.hub.close_stream(stream)
    watches.hub.tick(9999.0)
    assert client.take_responses() == []


def test_lagging_watchers_get_no_progress_notification() -> None:
    """The watcher starts in the past and has not caught up when the progress interval of 600 s ends."""
    watches = WatchHarness()
    watches.put(b"a")
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=1, progress_notify=True)
    client.take_responses()
    watches.hub.tick(600.0)
    assert client.take_responses() == []


def test_the_hub_counts_streams_watchers_and_events() -> None:
    watches = WatchHarness()
    client, stream = watches.open()
    for _ in range(3):
        watches.create(stream, key=b"a")
    watches.put(b"a")
    watches.write((b"a", b"1"), (b"b", b"2"))
    assert (watches.hub.streams, watches.hub.watchers, watches.hub.events) == (1, 3, 6)
    assert len(client.take_responses()) == 9
    assert errors.COMPACTED.message == "etcdserver: mvcc: required revision has been compacted"


@pytest.mark.parametrize(
    ("attempts", "is_reported"),
    [("a2 " * 6, True), ("b3 a2 " * 6, True), ("a1 a2 a3 b2 c2 d2 e2 f2", False), ("a4 " * 6, False)],
)
def test_only_a_client_that_keeps_retrying_one_compacted_revision_is_reported(attempts, is_reported):
    watches, now = WatchHarness(), [0.0]
    for _ in range(5):
        watches.put(b"a")
    watches.history.compacted = 4
    conditions = Conditions(lambda: now[0])
    with conditions.collecting():
        for key, revision in attempts.split():
            now[0] += 20
            watches.create(watches.open()[1], key=key.encode(), start_revision=int(revision))
    assert ["revision 2, but" in one.evidence for one in conditions.current()] == [True] * is_reported


def test_a_watch_that_starts_within_a_snapshot_gets_no_earlier_event():
    watches = WatchHarness()
    client, stream = watches.open()
    watches.create(stream, key=b"a", start_revision=4)
    for _ in range(4):
        watches.history.write((b"a", b"v"))
    watches.hub.replace_history(watches.history)
    watches.catch_up()
    assert [event.kv.mod_revision for one in client.take_responses() for event in one.events] == [4, 5]
