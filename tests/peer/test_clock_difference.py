"""A peer's clock counts as wrong only if the round-trip time cannot explain the difference."""

from __future__ import annotations

import pytest

from dualmode.peer.transport import clock_difference


@pytest.mark.parametrize(
    ("body", "round_trip_seconds", "difference"),
    [
        (b'{"OK":true,"Now":"1970-01-01T01:00:00Z"}', 0.0, 3600.0),
        (b'{"OK":true,"Now":"1970-01-01T02:00:00.123456789+01:00"}', 0.0, 3600.123456),  # as Go writes it
        (b'{"Now":"1969-12-31T23:59:58Z"}', 1.0, -2.5),
        (b'{"Now":"1970-01-01T00:00:02Z"}', 4.0, 0.0),
        (b'{"Now":"1970-01-01T00:00:00.5Z"}', 0.0, 0.0),
        (b'{"Now":5}', 0.0, 0.0),
        (b"rubbish", 0.0, 0.0),
    ],
)
def test_the_clock_difference_accounts_for_the_round_trip_time(
    body: bytes, round_trip_seconds: float, difference: float
) -> None:
    """The probe is sent at Unix time 0. A difference within the tolerance, or an unreadable body, counts as 0."""
    assert clock_difference(body, 0.0, round_trip_seconds) == pytest.approx(difference)
