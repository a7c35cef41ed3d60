"""The requests that may be retried at another member."""

from __future__ import annotations

import pytest

from dualmode.api.methods import REPEATABLE
from dualmode.proxy.forwarding.retry_rule import ATTEMPTS, call_reads, hold_time, may_send_again, request_reads


@pytest.mark.parametrize(
    ("reads", "attempts", "may_have_left", "expected"),
    [
        (True, 1, True, True),
        (True, ATTEMPTS, True, False),
        (False, 1, True, False),
        (False, 1, False, True),
        (False, ATTEMPTS, False, False),
    ],
)
def test_only_reads_and_unsent_writes_are_retried_up_to_the_attempt_limit(
    reads: bool, attempts: int, may_have_left: bool, expected: bool
) -> None:
    assert may_send_again(reads=reads, attempts=attempts, may_have_left=may_have_left) == expected


def test_grpc_and_http_requests_are_classified_as_reads_by_method_and_path() -> None:
    assert all(map(call_reads, REPEATABLE))
    for name in ("KV/Put", "KV/Txn", "KV/DeleteRange", "Lease/LeaseGrant", "Auth/Authenticate", "Watch/Watch"):
        assert not call_reads(f"/etcdserverpb.{name}".encode())
    assert request_reads(b"GET", b"/health")
    assert request_reads(b"POST", b"/v3/kv/range?pretty")
    assert request_reads(b"POST", b"/v3/kv%2Frange")
    assert not request_reads(b"POST", b"/v3/kv/put")


@pytest.mark.parametrize(
    ("method", "left_seconds", "expected"),
    [
        ("etcdserverpb.KV/Put", 90, 90),
        ("etcdserverpb.KV/Txn", None, 60),
        ("etcdserverpb.Lease/LeaseGrant", 86_400, 600),
        ("etcdserverpb.Lease/LeaseKeepAlive", 90, None),
        ("etcdserverpb.Maintenance/Status", 90, None),
        ("grpc.health.v1.Health/Check", 90, None),
    ],
)
def test_a_call_is_held_until_its_deadline_within_a_bound(method, left_seconds, expected):
    assert hold_time(f"/{method}".encode(), left_seconds) == expected
