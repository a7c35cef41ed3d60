"""Encoded watch responses, parsed with protobuf."""

from __future__ import annotations

import itertools
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb, mvccpb
from dualmode.member.watch import encoding
from tests.member.watch.fakes import FakeChange

HEADER = b"\x0a\x04\x08\x01\x18\x02"
PUT = mvccpb.KeyValue(key=b"k", value=b"v" * 200, create_revision=2, mod_revision=3, version=2).SerializeToString()
BEFORE = mvccpb.KeyValue(key=b"k", value=b"w", create_revision=2, mod_revision=2, version=1).SerializeToString()
DELETED = mvccpb.KeyValue(key=b"k", mod_revision=3).SerializeToString()


def parse_response(message: bytes) -> Any:
    return etcdserverpb.WatchResponse.FromString(message)


def make_event(revision: int, value: bytes = b"", is_delete: bool = False) -> encoding.OutgoingEvent:
    kv = mvccpb.KeyValue(key=b"k", mod_revision=revision, value=value).SerializeToString()
    return encoding.OutgoingEvent(revision, FakeChange(b"k", kv, is_delete, None))


@pytest.mark.parametrize(
    ("change", "flags", "expected"),
    [
        (FakeChange(b"k", PUT, False, BEFORE), 0, {"kv": PUT}),
        (FakeChange(b"k", PUT, False, BEFORE), encoding.WITH_PREVIOUS, {"kv": PUT, "prev_kv": BEFORE}),
        (FakeChange(b"k", PUT, False, None), encoding.WITH_PREVIOUS, {"kv": PUT}),
        (FakeChange(b"k", DELETED, True, BEFORE), 0, {"type": 1, "kv": DELETED}),
        (FakeChange(b"k", DELETED, True, BEFORE), 1, {"type": 1, "kv": DELETED, "prev_kv": BEFORE}),
    ],
)
def test_event_encoding_matches_protobuf(change: FakeChange, flags: int, expected: dict[str, Any]) -> None:
    """A change is (key, record, is a deletion, previous record).

    Flag 1, WITH_PREVIOUS, adds `prev_kv` if there is one.
    """
    fields = {
        name: mvccpb.KeyValue.FromString(value) if isinstance(value, bytes) else value
        for name, value in expected.items()
    }
    message = etcdserverpb.WatchResponse(events=[mvccpb.Event(**fields)])
    assert encoding.OutgoingEvent(3, change).encoded(flags) == message.SerializeToString()


def test_the_encoding_of_an_event_is_cached_with_and_without_prev_kv() -> None:
    event = encoding.OutgoingEvent(3, FakeChange(b"k", PUT, False, BEFORE))
    assert event.encoded(0) is event.encoded(0)
    assert event.encoded(1) is event.encoded(1)  # flag 1 includes prev_kv


@pytest.mark.parametrize("watch_id", [0, 1, 127, 128, 1 << 40, (1 << 63) - 1, -1, -(1 << 63)])
def test_every_watch_id_round_trips(watch_id: int) -> None:
    assert parse_response(HEADER + encoding.watch_id_field(watch_id)).watch_id == watch_id


def test_refusals_and_compaction_notices_are_encoded() -> None:
    """HEADER is at revision 2. The second response cancels watch 9 because of a compaction at revision 300."""
    refused = parse_response(encoding.refused(HEADER, "because of ü"))
    assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
    assert refused.cancel_reason == "because of ü"
    assert refused.header.revision == 2
    compacted = parse_response(encoding.compacted(HEADER, encoding.watch_id_field(9), 300))
    assert (compacted.watch_id, compacted.canceled, compacted.created) == (9, True, False)
    assert (compacted.compact_revision, compacted.cancel_reason) == (300, "")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (0, [2, 3, 4]),
        (encoding.WITHOUT_PUTS, [3]),
        (encoding.WITHOUT_DELETES, [2, 4]),
        (encoding.WITHOUT_PUTS | encoding.WITHOUT_DELETES, []),
    ],
)
def test_filters_drop_events(flags: int, expected: list[int]) -> None:
    """The events are puts at revisions 2 and 4 and a deletion at 3. `expected` is the revisions that remain."""
    found = encoding.batches([make_event(2), make_event(3, is_delete=True), make_event(4)], flags)
    assert [event.kv.mod_revision for batch in found for event in parse_response(batch.body).events] == expected
    if expected:
        assert (found[0].first_revision, found[-1].last_revision) == (expected[0], expected[-1])


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 3), st.integers(0, 40)), max_size=30))
def test_batches_split_only_between_revisions(revisions: list[tuple[int, int]]) -> None:
    """A batch is the events of one response. It may exceed the 100-byte limit only to complete its last revision.

    Each tuple is the number of events in a revision and their value size.
    """
    events = [
        make_event(number, b"x" * size) for number, (count, size) in enumerate(revisions, 2) for _ in range(count)
    ]
    found = encoding.batches(events, 0, response_bytes=100)
    assert b"".join(batch.body for batch in found) == b"".join(event.encoded(0) for event in events)
    for batch in found:
        parts = {event.kv.mod_revision for event in parse_response(batch.body).events}
        assert (min(parts), max(parts)) == (batch.first_revision, batch.last_revision)
        before_the_last = [
            event for event in batch.events if parse_response(event).events[0].kv.mod_revision < max(parts)
        ]
        assert sum(map(len, before_the_last)) <= 100
    for before, after in itertools.pairwise(found):
        assert before.last_revision < after.first_revision


@pytest.mark.slow
@given(st.lists(st.integers(0, 60), min_size=1, max_size=20))
def test_fragments_fit_the_size_limit_or_hold_one_event(sizes: list[int]) -> None:
    events = [make_event(2, b"x" * size).encoded(0) for size in sizes]
    head = HEADER + encoding.watch_id_field(5)
    parts = encoding.fragments(head, events, 100)
    decoded = [parse_response(part) for part in parts]
    assert b"".join(part[len(head) :].removeprefix(encoding.FRAGMENT) for part in parts) == b"".join(events)
    assert [response.fragment for response in decoded] == [True] * (len(parts) - 1) + [False]
    assert all(response.watch_id == 5 and response.header.revision == 2 for response in decoded)
    for part, response in zip(parts, decoded, strict=True):
        assert len(part) < 100 or len(response.events) == 1
    if len(head) + sum(map(len, events)) < 100:
        assert len(parts) == 1
