"""Rounds of linearizable reads."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode import errors
from dualmode.errors import Code, RpcError
from dualmode.member.replica.reads import READ_INDEX_RETRY_SECONDS, LinearizableReads, Read
from dualmode.rpc.local_calls import AwaitableReply


class Client:
    """A reading client that records its results."""

    def __init__(self, error: RpcError | None = None) -> None:
        self.results: list[object] = []
        self._error = error

    def respond(self) -> None:
        if self._error is not None:
            raise self._error
        self.results.append("read")

    def reply(self, message: bytes) -> None:
        raise AssertionError("a read must respond through its callback")

    def fail(self, error: RpcError) -> None:
        self.results.append(error)


def reads() -> LinearizableReads:
    numbers = iter(range(1, 1000))
    return LinearizableReads(lambda: next(numbers))


def read(client: Client, deadline: float = 7.0) -> Read:
    return Read(client.respond, client, deadline)


def context(number: int) -> bytes:
    return number.to_bytes(8, "big")


def test_reads_that_arrive_during_a_read_index_round_wait_for_the_next_one() -> None:
    """A round is one ReadIndex request for all waiting reads. `begin(now)` returns its context, or None.

    `on_index` delivers the read index, and `applied(index)` returns the reads that may now be served.
    """
    rounds, first, second = reads(), read(Client()), read(Client())
    assert rounds.begin(0.0) is None
    rounds.add(first)
    assert rounds.is_waiting_to_begin
    assert rounds.begin(0.0) == context(1)
    rounds.add(second)
    assert not rounds.is_waiting_to_begin
    assert rounds.begin(0.1) is None
    rounds.on_index(context(1), 5)
    assert rounds.applied(4) == []
    assert rounds.begin(0.1) == context(2)
    rounds.on_index(context(2), 6)
    assert rounds.applied(6) == [first, second]
    assert len(rounds) == 0


def test_a_read_index_request_without_a_response_is_retried_with_a_new_context() -> None:
    """`begin(now)` returns the context of a ReadIndex request to send, or None; `retry` forces another attempt.

    `on_index` delivers the read index, and `applied(index)` returns the reads that may now be served.
    """
    rounds, one = reads(), read(Client())
    rounds.add(one)
    assert rounds.begin(0.0) == context(1)
    assert rounds.begin(READ_INDEX_RETRY_SECONDS - 0.01) is None
    assert rounds.begin(READ_INDEX_RETRY_SECONDS) == context(2)
    assert rounds.slow_rounds == 1
    rounds.retry()
    assert rounds.begin(READ_INDEX_RETRY_SECONDS) == context(3)
    assert rounds.slow_rounds == 1
    rounds.on_index(context(2), 5)  # a late response is equally valid
    assert rounds.applied(5) == [one]
    rounds.add(read(Client()))
    assert rounds.begin(READ_INDEX_RETRY_SECONDS) == context(4)
    rounds.on_index(context(3), 5)  # belongs to the previous round
    assert rounds.applied(5) == []


class OldLeader:
    """The read index of a leader of three voters, as in etcd up to 3.6.

    A heartbeat response confirms its context and all earlier ones.
    """

    def __init__(self) -> None:
        self.confirmed_by: dict[bytes, set[int]] = {}

    def request_confirmation(self, read_context: bytes) -> None:
        self.confirmed_by.setdefault(read_context, {1})

    def on_heartbeat_response(self, sender: int, read_context: bytes) -> list[bytes]:
        self.confirmed_by.get(read_context, set()).add(sender)
        if len(self.confirmed_by.get(read_context, ())) < 2:
            return []
        pending = list(self.confirmed_by)
        released = pending[: pending.index(read_context) + 1]
        for one in released:
            del self.confirmed_by[one]
        return released


def test_a_late_response_to_the_first_attempt_confirms_no_other_members_read() -> None:
    """Up to etcd 3.6, confirming a read index context also confirms all earlier ones, so a retry needs a new one."""
    rounds, leader = reads(), OldLeader()
    rounds.add(read(Client()))
    first = rounds.begin(0.0)
    assert first is not None
    leader.request_confirmation(first)
    assert leader.on_heartbeat_response(2, first) == [first]  # this confirmation is lost in transit
    leader.request_confirmation(b"another member's")  # another leader may have been elected by now
    second = rounds.begin(READ_INDEX_RETRY_SECONDS)
    assert second is not None
    leader.request_confirmation(second)
    assert leader.on_heartbeat_response(3, first) == []


def test_duplicate_read_index_responses_and_those_with_an_unknown_context_are_ignored() -> None:
    """`begin` sends context 1. `on_index` delivers a read index, and `applied(index)` removes the servable reads."""
    rounds, one = reads(), read(Client())
    rounds.add(one)
    rounds.begin(0.0)
    rounds.on_index(context(9), 1)
    assert rounds.applied(100) == []
    rounds.on_index(context(1), 3)
    rounds.on_index(context(1), 2)
    assert rounds.applied(3) == [one]
    assert rounds.applied(3) == []


def test_a_read_error_is_returned_to_its_client() -> None:
    client = Client(errors.PERMISSION_DENIED)
    read(client).serve()
    assert client.results == [errors.PERMISSION_DENIED]


def test_overdue_reads_expire_whether_queued_awaiting_a_read_index_or_awaiting_the_apply() -> None:
    """Each stage gets one read with deadline 1.0 and one with deadline 9.0. `expired` and `all` remove reads."""
    rounds = reads()
    late = [read(Client(), 1.0) for _ in range(3)]
    kept = [read(Client(), 9.0) for _ in range(3)]
    for number in range(3):
        rounds.add(late[number])
        rounds.add(kept[number])
        if number < 2:
            rounds.begin(float(number))
        if number == 0:
            rounds.on_index(context(1), 10)
    assert sorted(map(id, rounds.expired(1.0))) == sorted(map(id, late))
    assert len(rounds) == 3
    assert rounds.failed_rounds == 1
    assert sorted(map(id, rounds.all())) == sorted(map(id, kept))
    assert len(rounds) == 0


def test_reads_that_expire_without_a_leader_count_as_slow_and_failed() -> None:
    """Both reads have the deadline 1.0. The counters count ReadIndex rounds, so the two reads count once."""
    rounds = reads()
    rounds.add(read(Client(), 1.0))
    rounds.add(read(Client(), 1.0))
    assert rounds.expired(0.5) == []
    assert (rounds.slow_rounds, rounds.failed_rounds) == (0, 0)
    assert len(rounds.expired(1.0)) == 2
    assert rounds.expired(2.0) == []
    assert (rounds.slow_rounds, rounds.failed_rounds) == (1, 1)


@pytest.mark.slow
@given(st.lists(st.sampled_from(("add", "begin", "index", "apply")), max_size=60))
def test_every_read_is_served_once_and_only_after_a_later_read_index_is_applied(steps: list[str]) -> None:
    rounds = reads()
    index = applied = begun = 0
    waiting: dict[int, int] = {}  # read -> the lowest applied index at which it may be served
    for step in steps:
        if step == "add":
            one = read(Client())
            rounds.add(one)
            waiting[id(one)] = index + 1
        elif step == "begin":
            begun += rounds.begin(0.0) is not None
        elif step == "index" and begun:
            index += 1
            rounds.on_index(context(begun), index)
        elif step == "apply":
            applied = index
            for one in rounds.applied(applied):
                assert waiting.pop(id(one)) <= applied
    assert len(rounds) == len(waiting)


async def test_an_exception_in_a_waiting_read_fails_only_that_read() -> None:
    reply = AwaitableReply()
    Read(lambda: {}["key"], reply, 0.0).serve()
    with pytest.raises(RpcError) as caught:
        await reply.result()
    assert caught.value.code is Code.INTERNAL
