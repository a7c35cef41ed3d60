"""Token buckets, driven by a fake clock."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.throttling.token_buckets import TokenBuckets


def count_allowed(buckets: TokenBuckets, name: str, times: list[float]) -> int:
    """Return how many requests at the given times are allowed."""
    return sum(buckets.take(name, now) == 0 for now in times)


def test_the_burst_is_one_second_of_requests() -> None:
    """The limit is 100 requests per second, with no byte limit. The lists hold each request's time in seconds."""
    buckets = TokenBuckets(100, 0)
    assert count_allowed(buckets, "user a", [5.0] * 200) == 100
    assert count_allowed(buckets, "user b", [5.0] * 200) == 100, "one client's requests do not use another's tokens"
    assert count_allowed(buckets, "user a", [5.5] * 200) == 50
    assert buckets.refusals["max-requests-per-second"] == 350


def test_a_client_that_retries_after_the_hinted_delay_is_served() -> None:
    """The limit is 7 requests per second. `take` returns 0 for an allowed request, or else the error."""
    buckets, now = TokenBuckets(7, 0), 100.0
    count_allowed(buckets, "a", [now] * 7)
    for _ in range(20):
        refusal = buckets.take("a", now)
        assert refusal != 0
        assert refusal.message.startswith("etcdserver: limit reached: 7 requests a second for a (--max-requests-per-s")
        assert refusal.retry_after_seconds == pytest.approx(1 / 7)
        now += refusal.retry_after_seconds
        assert buckets.take("a", now) == 0


def test_a_large_response_delays_later_requests() -> None:
    """The limit is 1,000 bytes per second, so 5,000 bytes at time 0 block that client until 4 s.

    `take(client, now)` returns 0 for an allowed request, or else the error.
    """
    buckets = TokenBuckets(0, 1000)
    assert buckets.take("a", 0.0) == 0
    buckets.charge("a", 5000, 0.0)
    refusal = buckets.take("a", 1.0)
    assert refusal != 0
    assert (refusal.option, refusal.retry_after_seconds) == ("max-bytes-per-second", 3.0)
    assert buckets.take("b", 1.0) == 0
    assert buckets.take("a", 4.0) == 0


def test_reservations_are_spaced_at_the_rate() -> None:
    """`reserve` returns how many seconds a request must wait, instead of refusing it."""
    buckets = TokenBuckets(10, 0)  # 10 requests per second, no byte limit
    assert [buckets.reserve("a", 0.0) for _ in range(12)] == pytest.approx([0.0] * 10 + [0.1, 0.2])
    assert TokenBuckets(0, 10).reserve("a", 0.0) == 0.0


@pytest.mark.slow
@given(
    rate=st.integers(1, 50),
    pauses=st.lists(st.floats(0, 0.5), min_size=1, max_size=300),
)
def test_no_client_exceeds_its_rate_plus_the_burst(rate: int, pauses: list[float]) -> None:
    """The burst is one second of requests. `take` returns 0 for an allowed request."""
    buckets, now, count = TokenBuckets(rate, 0), 1000.0, 0
    for pause in pauses:
        now += pause
        count += buckets.take("a", now) == 0
        assert count <= (now - 1000.0 + 1) * rate + 1e-3
    if all(pause >= 1 / rate for pause in pauses):
        assert count == len(pauses), "a client within the rate is never refused"


def test_the_number_of_buckets_is_bounded() -> None:
    """Each client may make 1 request per second, and at most 3 are tracked. `take` returns 0 if it allows one."""
    buckets = TokenBuckets(1, 0, most=3)
    for number in range(10):
        buckets.take(str(number), 0.0)
    assert len(buckets) == 3
    assert buckets.take("9", 0.0) != 0, "the most recent buckets are kept"
    buckets.take("new", 5.0)
    assert len(buckets) == 1, "buckets that have refilled are discarded"
