"""Users take turns, and so do their connections, however many requests each has waiting."""

from __future__ import annotations

from dualmode.runtime.fair_queue import FairQueue, Party

ANN_FIRST_CONNECTION = Party("ann", "1")
ANN_SECOND_CONNECTION = Party("ann", "2")
BOB = Party("bob", "1")


def test_users_and_their_connections_are_served_round_robin_however_many_requests_they_queue() -> None:
    queue = FairQueue[str]()
    for number in range(3):
        queue.add(ANN_FIRST_CONNECTION, f"many {number}")
    queue.add(ANN_SECOND_CONNECTION, "other")
    queue.add(BOB, "bob 0")
    queue.add(BOB, "bob 1")
    order = [queue.take() for _ in range(7)]
    assert order == ["many 0", "bob 0", "other", "bob 1", "many 1", "many 2", None]


def test_a_removed_request_is_never_taken_from_the_queue() -> None:
    """The first argument is the user and connection that queued the request. `take` returns None for an empty queue."""
    queue = FairQueue[str]()
    queue.add(ANN_FIRST_CONNECTION, "a")
    queue.add(ANN_FIRST_CONNECTION, "b")
    queue.add(BOB, "c")
    queue.remove(ANN_FIRST_CONNECTION, "a")
    queue.remove(BOB, "c")
    assert [queue.take(), queue.take()] == ["b", None]
