"""Streams that require a leader are closed when there is none."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.replica.leader_streams import LeaderStreams


class FakeStream:
    def __init__(self, has_leader: bool) -> None:
        self.metadata: Any = SimpleNamespace(has_leader=has_leader)
        self.ends: list[RpcError | None] = []

    def end(self, error: RpcError | None = None) -> None:
        self.ends.append(error)


def test_only_active_require_leader_streams_are_closed_and_only_once() -> None:
    """`has_leader` is the client's require-leader metadata. `holding` registers a stream during its block."""
    streams = LeaderStreams()
    requires_leader, indifferent, finished = (FakeStream(has_leader) for has_leader in (True, False, True))
    fakes: Any = (requires_leader, indifferent, finished)
    with streams.holding(fakes[2]):
        pass
    with streams.holding(fakes[0]), streams.holding(fakes[1]):
        streams.leader_lost()
        streams.leader_lost()
    assert requires_leader.ends == [errors.NO_LEADER]
    assert indifferent.ends == []
    assert finished.ends == []


def test_streams_close_after_three_consecutive_leaderless_election_timeouts() -> None:
    """`check` is called once per election timeout. The streams carry the require-leader metadata."""
    streams = LeaderStreams()
    fake: Any = FakeStream(has_leader=True)
    with streams.holding(fake):
        for has_leader in (False, False, True, False, False):
            streams.check(has_leader)
        assert fake.ends == []
        streams.check(False)
    assert fake.ends == [errors.NO_LEADER]
    late: Any = FakeStream(has_leader=True)
    with streams.holding(late):
        streams.check(False)
    assert late.ends == [errors.NO_LEADER]
