"""Rate limits: the client retries when the member says to, and reports the delay if it exceeds the timeout."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

import dualmode

PER_SECOND = 20


@pytest.fixture(scope="module")
def member() -> Iterator[dualmode.Member]:
    with dualmode.Member(max_requests_per_second=PER_SECOND, max_bytes_per_second=100_000) as member:
        yield member


@pytest.mark.slow
def test_a_rate_limited_client_waits_and_retries(member: dualmode.Member) -> None:
    with member.client() as etcd:
        started_at = time.monotonic()
        for _ in range(2 * PER_SECOND):
            etcd.get("a")
        assert time.monotonic() - started_at > 0.9, "the burst allowance covers only the first half of the calls"
        watch = etcd.watch("a", from_revision=1)
        etcd.put("a", "1")
        assert next(iter(watch)).text == "1"


def test_a_rate_limit_delay_beyond_the_timeout_raises_an_error_with_retry_after(member: dualmode.Member) -> None:
    """The member allows 100,000 bytes a second, so the 500 kB put delays the next call by about 4 s."""
    with member.client(timeout=1) as etcd:
        etcd.put("long", "x" * 500_000)
        with pytest.raises(dualmode.EtcdError, match=r"100000 bytes a second .*--max-bytes-per-second") as caught:
            etcd.get("a")
        assert caught.value.code is dualmode.Code.RESOURCE_EXHAUSTED
        assert caught.value.retry_after_seconds is not None
        assert 2 < caught.value.retry_after_seconds < 5
