"""The order in which endpoints are tried."""

from __future__ import annotations

from dualmode.proxy.endpoints.failover import EndpointOrder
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
    order.failed(A, "refused", 100.0)
    order.failed(B, "refused", 103.0)
    assert order.to_try(104.0) == [C, A, B]
    assert order.to_try(106.0) == [A, C, B]
    assert list(order) == [A, B, C]


def test_the_reason_for_not_using_an_endpoint_is_its_last_error_or_a_default() -> None:
    order = EndpointOrder([A])
    assert order.reason(A) == "another one is in use"
    order.failed(A, "refused", 1.0)
    assert order.reason(A) == "refused"
    order.note(A, "")
    assert order.reason(A) == "another one is in use"
