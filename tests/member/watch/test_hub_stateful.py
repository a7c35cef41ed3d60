"""The hub under random operations, checked against a model of what each watcher must receive.

A watcher's events are the changes from its start revision that match its interval and filters. At any time it has
received a prefix of them, and eventually all. They arrive in order, each revision together, and no header claims more
progress than was delivered.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from dualmode.member.watch.hub import interval_of
from dualmode.member.watch.watcher import WatchBounds, WatcherState
from dualmode.storage.mvcc.changes import LargeCommit
from dualmode.storage.mvcc.interval import contains
from tests.member.watch.fakes import WatchHarness

KEYS = st.sampled_from([b"a", b"a\0", b"b", b"bb", b"c"])
ReceivedEvent = tuple[int, int, bytes]


class Model:
    """One watcher and the events that it has received."""

    def __init__(self, request: dict[str, Any], start: int) -> None:
        self.interval = interval_of(request["key"], request["range_end"])
        self.filters = request["filters"]
        self.with_previous = request["prev_kv"]
        self.start = start
        self.received: list[ReceivedEvent] = []
        self.reported_revision = 0
        self.is_compacted = False
        self.is_cancel_requested = False
        self.is_created = False

    def expected(self, watches: WatchHarness, up_to: int) -> list[ReceivedEvent]:
        assert self.interval is not None
        low, high = self.interval
        return [
            (commit.revision, int(change.is_delete), change.key)
            for commit in watches.history.commits
            for change in commit.changes
            if self.start <= commit.revision <= up_to
            and contains(low, high, change.key)
            and int(change.is_delete) not in self.filters
        ]


class WatchMachine(RuleBasedStateMachine):
    @initialize(
        unsent_bytes=st.sampled_from([60, 400]),
        iteration_bytes=st.sampled_from([100, 10_000]),
        changes=st.integers(1, 4),
        watchers=st.integers(1, 3),
        is_large=st.booleans(),
    )
    def begin(self, unsent_bytes: int, iteration_bytes: int, changes: int, watchers: int, is_large: bool) -> None:
        #: Whether a revision with two changes is treated as a large one.
        self.is_large = is_large
        bounds = WatchBounds(
            unsent_bytes=unsent_bytes,
            turn_bytes=iteration_bytes,
            response_bytes=30,
            slice_changes=changes,
            slice_revisions=3,
            slice_watchers=watchers,
            large_revision_changes=1 if is_large else 1000,
            large_slice_changes=changes,
            large_cache_bytes=250 * watchers,
        )
        self.watches = WatchHarness(fragment_bytes=100, bounds=bounds)
        self.streams = [self.watches.open() for _ in range(2)]
        self.streams[1][0].metadata.is_gateway = True
        self.models: list[dict[int, Model]] = [{}, {}]
        #: For each stream, the revision of the unfinished response of a watcher that has received fragments.
        self.fragmented: list[dict[int, int]] = [{}, {}]

    def teardown(self) -> None:
        if hasattr(self, "watches"):
            self.finish()

    def finish(self) -> None:
        """Drain all streams, and check that every watcher has received all its events."""
        for client, _ in self.streams:
            client.is_stalled = False
        while any(stream.lagging or stream.output is not client for client, stream in self.streams):
            for client, _ in self.streams:
                client.drain()
            self.watches.catch_up()
        self.check_responses()
        for models in self.models:
            for model in models.values():
                assert not model.is_cancel_requested
                if not model.is_compacted:
                    assert model.received == model.expected(self.watches, self.watches.hub.revision)
        assert self.watches.hub.slow_watchers == 0
        self.watches.catch_up()
        assert not self.watches.history.open_views

    @rule(
        writes=st.lists(
            st.lists(st.tuples(KEYS, st.none() | st.just(b"v")), min_size=1, max_size=3, unique_by=lambda w: w[0]),
            max_size=3,
        )
    )
    def apply_batch(self, writes: list[list[tuple[bytes, bytes | None]]]) -> None:
        commits = [commit for commit in (self.watches.history.write(*operations) for operations in writes) if commit]
        if self.is_large and len(commits) == 1 and len(commits[0].changes) > 1:
            keys = [change.key for change in commits[0].changes]
            self.watches.hub.publish([LargeCommit(commits[0].revision, min(keys), max(keys) + b"\0")])
        else:
            self.watches.hub.publish(commits)

    @rule(
        stream_index=st.integers(0, 1),
        key=KEYS,
        range_end=st.sampled_from([b"", b"", b"\0", b"b", b"c", b"d"]),
        start=st.integers(-4, 3),
        starts_now=st.booleans(),
        filters=st.sampled_from([[], [], [0], [1]]),
        prev_kv=st.booleans(),
        fragment=st.booleans(),
    )
    def create(self, stream_index: int, start: int, starts_now: bool, **request: Any) -> None:
        _client, stream = self.streams[stream_index]
        head = self.watches.hub.revision
        start = 0 if starts_now else max(1, head + start)
        if interval_of(request["key"], request["range_end"]) is None:
            return
        self.watches.create(stream, start_revision=start, **request)
        watch_id = stream.next_watch_id - 1
        self.models[stream_index][watch_id] = Model(request, start or head + 1)

    @rule(stream_index=st.integers(0, 1), data=st.data())
    def cancel(self, stream_index: int, data: st.DataObject) -> None:
        models = self.models[stream_index]
        if models:
            watch_id = data.draw(st.sampled_from(sorted(models)))
            self.watches.hub.cancel(self.streams[stream_index][1], watch_id)
            models[watch_id].is_cancel_requested = True

    @rule(stream_index=st.integers(0, 1))
    def stall(self, stream_index: int) -> None:
        self.streams[stream_index][0].is_stalled = True

    @rule(stream_index=st.integers(0, 1))
    def drain(self, stream_index: int) -> None:
        self.streams[stream_index][0].drain()

    @rule(stream_index=st.integers(0, 1))
    def request_progress(self, stream_index: int) -> None:
        self.watches.hub.request_progress(self.streams[stream_index][1])

    @rule(slices=st.integers(1, 5))
    def catch_up(self, slices: int) -> None:
        for _ in range(slices):
            self.watches.hub.catch_up()

    @precondition(lambda self: self.watches.hub.revision > 2)
    @rule(retained=st.integers(0, 6))
    def compact(self, retained: int) -> None:
        self.watches.history.compacted = max(self.watches.history.compacted, self.watches.hub.revision - retained)

    @rule()
    def install_snapshot(self) -> None:
        self.watches.history.write((b"a", b"v"))
        self.watches.history.write((b"b", b"v"))
        self.watches.hub.replace_history(self.watches.history)

    @invariant()
    def check_responses(self) -> None:
        if hasattr(self, "streams"):
            for (client, stream), models, fragmented in zip(self.streams, self.models, self.fragmented, strict=True):
                for response in client.take_responses():
                    self.check(response, models, fragmented)
                assert stream.lagging == sum(
                    not watcher.is_ended and watcher.index is not self.watches.hub.synced
                    for watcher in stream.watchers.values()
                )
            self.check_counters()
            self.check_states()

    def check(self, response: Any, models: dict[int, Model], fragmented: dict[int, int]) -> None:
        revision = response.header.revision
        assert not fragmented or (response.events and response.watch_id in fragmented), "fragments were interrupted"
        if response.watch_id == -1:
            for model in models.values():
                if model.is_created and not model.is_compacted:
                    assert model.received == model.expected(self.watches, revision), "progress must not overtake events"
            return
        model = models[response.watch_id]
        if response.canceled and not response.compact_revision:
            assert models.pop(response.watch_id).is_cancel_requested
            return
        assert not model.is_compacted, "a canceled watcher receives nothing"
        if response.created:
            assert not model.received
            model.is_created = True
            return
        if response.canceled:
            assert response.compact_revision <= self.watches.history.compacted
            # A watcher is canceled only if its next revision was compacted.
            assert model.received == model.expected(self.watches, self.watches.hub.revision)[: len(model.received)]
            assert max(model.start, model.reported_revision + 1) < response.compact_revision
            model.is_compacted = True
            return
        first = response.events[0].kv.mod_revision
        if fragmented.pop(response.watch_id, None) != first:
            assert not model.received or model.received[-1][0] < first, "a revision was split across responses"
        for event in response.events:
            model.received.append((event.kv.mod_revision, event.type, event.kv.key))
            self.check_previous(model, event)
        if response.fragment:
            fragmented[response.watch_id] = response.events[-1].kv.mod_revision
        else:
            model.reported_revision = revision
            assert model.received == model.expected(self.watches, revision)

    def check_previous(self, model: Model, event: Any) -> None:
        """Check that an event has the previous record, unless that was compacted before it was sent."""
        before = [
            change.kv
            for commit in self.watches.history.commits
            for change in commit.changes
            if change.key == event.kv.key and commit.revision < event.kv.mod_revision and not change.is_delete
        ]
        is_creation = event.type == 0 and event.kv.version == 1
        if not model.with_previous or is_creation:
            assert not event.HasField("prev_kv")
        elif event.HasField("prev_kv"):
            assert event.prev_kv.SerializeToString() == before[-1]
        else:
            assert event.kv.mod_revision <= self.watches.history.compacted

    def check_states(self) -> None:
        """Check that each watcher is where its state says."""
        synced = self.watches.hub.synced
        for _, stream in self.streams:
            for watcher in stream.watchers.values():
                if watcher.index is synced:
                    assert watcher.state is WatcherState.SYNCED
                elif watcher.index is not None:
                    assert watcher.state is WatcherState.CATCHING_UP
                else:
                    assert watcher.state in (WatcherState.PAUSED, WatcherState.ENDED)
            assert set(stream.paused) == {one for one in stream.watchers.values() if one.state is WatcherState.PAUSED}

    def check_counters(self) -> None:
        hub = self.watches.hub
        assert hub.watchers == sum(len(stream.watchers) for _, stream in self.streams)
        assert hub.slow_watchers == sum(stream.lagging for _, stream in self.streams)
        assert hub.synced.size == sum(
            watcher.index is hub.synced for _, stream in self.streams for watcher in stream.watchers.values()
        )


TestWatches = pytest.mark.slow(WatchMachine.TestCase)
TestWatches.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
