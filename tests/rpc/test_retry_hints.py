"""The retry headers of a rate-limited call, over gRPC and JSON."""

from __future__ import annotations

import json

import pytest

from dualmode import errors
from dualmode.errors import Code, LimitReached
from dualmode.rpc.gateway.responses import error_body, error_head
from dualmode.rpc.grpc.status import error_only, error_trailers


def test_a_limit_error_names_the_limit_and_the_retry_delay() -> None:
    error = LimitReached("max-range-keys", "a range may read 1000 keys")
    assert error.code is Code.RESOURCE_EXHAUSTED
    assert error.message == "etcdserver: limit reached: a range may read 1000 keys (--max-range-keys)"
    assert LimitReached("a", "b", 0.2).message == "etcdserver: limit reached: b (--a); try again in 1 s"


@pytest.mark.parametrize(
    ("seconds", "pushback", "retry_after"), [(None, b"-1", None), (0.0301, b"31", b"1"), (2.5, b"2500", b"3")]
)
def test_a_rate_limit_error_has_retry_headers(
    seconds: float | None, pushback: bytes, retry_after: bytes | None
) -> None:
    """The delay is rounded up to milliseconds for gRPC and seconds for HTTP. A pushback of -1 means "do not retry"."""
    error = LimitReached("max-range-keys", "a range may read 1000 keys", seconds)
    assert error_only(error).get(b"grpc-retry-pushback-ms") == pushback
    assert error_trailers(error).get(b"grpc-retry-pushback-ms") == pushback
    assert error_head(error).get(b":status") == b"429"
    assert error_head(error).get(b"retry-after") == retry_after
    assert json.loads(error_body(error))["code"] == 8


def test_other_errors_have_no_retry_headers() -> None:
    assert error_only(errors.NO_SPACE()).get(b"grpc-retry-pushback-ms") is None
    assert error_head(errors.NO_SPACE()).get(b"retry-after") is None
