"""gRPC's keepalive rules, on a simulated clock."""

from __future__ import annotations

import pytest

from dualmode.http.keepalive import GRPC_PING_STRIKES, Due, Keepalive, PingEnforcement
from dualmode.http.options import Http2Options


def strikes(times: list[float], has_streams: bool = True, **options: object) -> list[bool]:
    enforcement = PingEnforcement(Http2Options(**options))  # type: ignore[arg-type]
    return [enforcement.is_too_many(now, has_streams) for now in times]


@pytest.mark.parametrize(
    ("times", "has_streams", "options", "too_many"),
    [
        ([0, 5, 10, 15, 20], True, {}, None),
        ([0, 1, 2, 3], True, {}, 3),
        ([0, 1, 2, 100, 101], True, {}, 4),  # strikes persist until the server sends something
        ([0, 10, 20, 30], False, {}, 3),  # without streams, one ping in two hours is allowed
        ([0, 7200, 14400, 21600], False, {}, None),
        ([0, 10, 20, 30], False, {"keepalive_without_streams": True}, None),
        ([0, 1, 2, 3], False, {"keepalive_without_streams": True}, 3),
        ([0, 0, 0, 0, 0], False, {"keepalive_min_time_seconds": 0}, None),
    ],
)
def test_early_pings_count_as_strikes(
    times: list[float], has_streams: bool, options: dict[str, object], too_many: int | None
) -> None:
    """`too_many` is the index of the first ping that exceeds gRPC's allowance for early pings, if any does."""
    found = strikes(times, has_streams, **options)
    assert found.index(True) == too_many if too_many is not None else not any(found)


def test_sending_resets_the_strikes() -> None:
    """A connection sets `forgiven` when it sends headers or data, which clears the count of early pings."""
    enforcement = PingEnforcement(Http2Options())
    for _ in range(3):
        for now in range(1 + GRPC_PING_STRIKES):
            assert not enforcement.is_too_many(now / 10, True)
        enforcement.forgiven = True


def test_a_silent_peer_is_pinged_and_then_abandoned() -> None:
    """`check(now, may_ping)` returns the action that is due. Nothing has been received since time 0."""
    keepalive = Keepalive(Http2Options(keepalive_interval_seconds=10, keepalive_timeout_seconds=3))
    assert [keepalive.check(now, True) for now in (9, 10, 11, 12, 13)] == [
        Due.NOTHING,
        Due.PING,
        Due.NOTHING,
        Due.NOTHING,
        Due.GIVE_UP,
    ]


def test_any_received_data_counts_as_a_ping_response() -> None:
    """`check(now, may_ping)` returns the action that is due.

    Data at 11 s cancels the timeout and restarts the interval.
    """
    keepalive = Keepalive(Http2Options(keepalive_interval_seconds=10, keepalive_timeout_seconds=3))
    assert keepalive.check(10, True) is Due.PING
    keepalive.last_received_at = 11
    assert keepalive.check(13, True) is Due.NOTHING
    assert keepalive.check(20, True) is Due.NOTHING
    assert keepalive.check(21, True) is Due.PING


def test_no_ping_is_sent_if_it_is_disallowed_or_disabled() -> None:
    """The second argument of `check` is whether a ping is allowed. An interval of 0 disables pings."""
    assert Keepalive(Http2Options(keepalive_interval_seconds=10)).check(100, False) is Due.NOTHING
    assert Keepalive(Http2Options(keepalive_interval_seconds=0)).check(1e9, True) is Due.NOTHING
