"""The order of the endpoints, and the choice of a connection from their records."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from dualmode.client.allowed_addresses import NO_LEADER, EndpointInfo
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.endpoints.selection import EndpointOrder, choose
from dualmode.urls import parse_url

A, B, C, D = (parse_url(f"http://{name}:1") for name in "abcd")


def test_the_order_rotates_to_start_at_the_active_endpoint() -> None:
    """`put_first` rotates the list to an endpoint.

    `move_past` moves an endpoint to the end, but only if it is first.
    """
    order = EndpointOrder([A, B, C])
    order.put_first(C)
    assert list(order) == [C, A, B]
    order.put_first(D)  # an unknown endpoint
    order.move_past(A)  # it is not first
    assert list(order) == [C, A, B]
    order.move_past(C)
    assert list(order) == [A, B, C]


def test_remaining_endpoints_keep_their_order_after_an_update() -> None:
    order = EndpointOrder([A, B, C])
    order.replace([D, C, A])
    assert list(order) == [A, C, D]


def test_recently_failed_endpoints_come_last() -> None:
    """The numbers are times in seconds. At 106, A's failure is more than 5 s old, but B's is not."""
    order = EndpointOrder([A, B, C], failure_wait_seconds=5.0)
    order.failed(A, 100.0)
    order.failed(B, 103.0)
    assert order.to_try(104.0) == [C, A, B]
    assert order.to_try(106.0) == [A, C, B]
    assert list(order) == [A, B, C]


def record(kind: str) -> Health:
    """Return a record as `choose` sees it at the time 10.1, in a round that began at 10."""
    words = kind.split()
    problem = NO_LEADER if "leaderless" in words else "no response" if "silent" in words else ""
    reported_at = 9 if "stale" in words else 10
    info, connection = EndpointInfo(1, problem, is_silent="silent" in words), SimpleNamespace(received_at=0)
    asked_at = 10 if "asked" in words else 9.5 if "overdue" in words else None
    return Health(connection, info, 10 if "new" in words else 0, reported_at, asked_at=asked_at)


@pytest.mark.parametrize(
    ("current", "others", "is_complete", "chosen", "expires_at"),
    [
        (None, ["healthy", "healthy"], False, 0, math.inf),
        (None, ["stale healthy"], True, None, math.inf),
        (None, ["stale healthy asked", "healthy"], False, None, 10.25),
        (None, ["stale healthy overdue", "healthy"], False, 1, math.inf),
        (None, ["stale leaderless asked", "healthy"], False, 1, math.inf),
        (None, ["leaderless"], False, None, math.inf),
        (None, ["stale leaderless", "new silent", "leaderless"], True, 2, math.inf),
        (None, ["silent", "new silent"], True, 1, math.inf),
        ("silent", ["leaderless"], True, None, math.inf),
        ("silent asked", ["healthy"], False, 0, math.inf),
        ("leaderless asked", ["healthy"], False, None, 10.25),
        ("leaderless", ["healthy"], False, 0, math.inf),
    ],
)
def test_the_first_connection_with_a_new_healthy_result_is_chosen(current, others, is_complete, chosen, expires_at):
    records = [record(kind) for kind in others]
    choice = choose(current and record(current), records, 10, 10.1, is_complete=is_complete)
    assert choice == (None if chosen is None else records[chosen], expires_at)


def test_an_update_forgets_the_failures_of_removed_endpoints_only() -> None:
    order = EndpointOrder([A, B, C], failure_wait_seconds=5.0)
    order.failed(A, 100.0)
    order.failed(B, 100.0)
    order.replace([A, C])
    order.replace([A, B, C])
    assert order.to_try(101.0) == [C, B, A]
