"""Which outgoing messages are merged, and that merging does not change their effect."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.member.directory.raft_node import APPEND_BYTES
from dualmode.member.replica.peer_messages import merged
from dualmode.raft import Entry, Message, MessageType


def entries(first: int, last: int, term: int = 2) -> list[Entry]:
    return [Entry(term=term, index=index, data=b"%d" % index) for index in range(first, last + 1)]


def append(index: int, found: list[Entry], commit: int, *, to: int = 7, term: int = 2, log_term: int = 2) -> Message:
    return Message(
        MessageType.APPEND, to=to, sender=1, term=term, log_term=log_term, index=index, entries=found, commit=commit
    )


def acknowledgement(index: int, *, to: int = 7, term: int = 2, reject: bool = False) -> Message:
    return Message(MessageType.APPEND_RESPONSE, to=to, sender=1, term=term, index=index, reject=reject)


def test_a_commit_update_merges_with_the_following_append() -> None:
    """`append` takes the previous log index, the entries and the commit index."""
    assert merged([append(5, [], 4), append(5, entries(6, 7), 5)]) == [append(5, entries(6, 7), 5)]


def test_consecutive_appends_are_merged() -> None:
    """`append` takes the previous log index, the entries (first to last index) and the commit index."""
    messages = [append(5, entries(6, 7), 5), append(7, entries(8, 8), 6), append(8, [], 7)]
    assert merged(messages) == [append(5, entries(6, 8), 7)]


def test_messages_are_merged_per_recipient() -> None:
    """`append` takes the previous log index, the entries (first to last index) and the commit index."""
    messages = [append(5, [], 5, to=7), append(5, [], 5, to=8), append(5, entries(6, 6), 5, to=7)]
    assert merged(messages) == [append(5, entries(6, 6), 5, to=7), append(5, [], 5, to=8)]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (append(5, entries(6, 6), 5), append(5, entries(6, 6), 5)),  # a duplicate
        (append(5, entries(6, 6), 5), append(7, entries(8, 8), 5)),  # a gap
        (append(5, [], 5, term=2), append(5, [], 5, term=3)),  # different terms
        (append(5, entries(6, 6, term=1), 5), append(6, entries(7, 7), 5)),  # the log terms do not match
        (append(5, [], 5, log_term=1), append(5, [], 5, log_term=2)),
        (append(5, [], 5), append(5, [], 4)),  # the commit index decreases
        (acknowledgement(6), acknowledgement(5)),  # the index decreases
        (acknowledgement(5, reject=True), acknowledgement(6)),
        (acknowledgement(5), acknowledgement(6, reject=True)),
        (acknowledgement(5, term=2), acknowledgement(6, term=3)),
        (Message(MessageType.HEARTBEAT, to=7), Message(MessageType.HEARTBEAT, to=7)),
    ],
)
def test_incompatible_messages_are_not_merged(first: Message, second: Message) -> None:
    """`append` takes the previous log index, the entries and the commit index; `acknowledgement` takes an index."""
    assert merged([first, second]) == [first, second]


def test_the_last_acknowledgement_supersedes_earlier_ones() -> None:
    heartbeat = Message(MessageType.HEARTBEAT_RESPONSE, to=7)
    messages = [acknowledgement(5), heartbeat, acknowledgement(6), acknowledgement(6), acknowledgement(6, to=8)]
    assert merged(messages) == [acknowledgement(6), heartbeat, acknowledgement(6, to=8)]


def test_a_merged_append_respects_the_size_limit() -> None:
    large = [Entry(term=2, index=6, data=bytes(APPEND_BYTES))]
    assert len(merged([append(5, large, 5), append(6, entries(7, 7), 5)])) == 2


def test_input_messages_are_not_mutated() -> None:
    first, second = append(5, entries(6, 6), 5), append(6, entries(7, 7), 6)
    merged([first, second])
    assert (first, second) == (append(5, entries(6, 6), 5), append(6, entries(7, 7), 6))


class Follower:
    """A model of a follower's log, which has all entries before each append."""

    def __init__(self) -> None:
        self.log: dict[int, int] = {}
        self.commit = 0

    def receive(self, message: Message) -> None:
        assert message.index == 0 or message.index in self.log
        for entry in message.entries:
            self.log[entry.index] = entry.term
        self.commit = max(self.commit, min(message.commit, message.index + len(message.entries)))


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 3)), max_size=10))
def test_merging_does_not_change_the_resulting_follower_state(steps: list[tuple[int, int]]) -> None:
    """Each step is an append with `count` new entries that advances the commit index by up to `ahead`."""
    messages, index, commit = [], 0, 0
    for count, ahead in steps:
        found = entries(index + 1, index + count)
        commit = min(commit + ahead, index + count)
        messages.append(append(index, found, commit, log_term=2 if index else 0))
        index += count
    unmerged_follower, merged_follower = Follower(), Follower()
    for message in messages:
        unmerged_follower.receive(message)
    for message in merged(messages):
        merged_follower.receive(message)
    assert (unmerged_follower.log, unmerged_follower.commit) == (merged_follower.log, merged_follower.commit)
