"""The apply duration histograms, by operation and outcome."""

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.metric_bindings import time_effects
from dualmode.member.state import requests
from tests.member.state.harness import ApplierHarness


def test_successful_and_failed_requests_are_timed_separately(harness: ApplierHarness) -> None:
    """The histograms are labelled (API version, operation, success). The fake clock makes each request take 1 s."""
    times = iter(range(100))
    found = time_effects(harness.applier, lambda: float(next(times)))
    harness.apply(requests.PUT, pb.PutRequest(key=b"k"), pb.PutResponse)
    error = harness.apply(requests.PUT, pb.PutRequest(key=b"k", lease=9), pb.PutResponse)
    assert error == errors.LEASE_NOT_FOUND
    harness.apply(requests.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k"), pb.DeleteRangeResponse)
    counted = {labels: (histogram.count, histogram.total) for labels, histogram in found.items() if histogram.count}
    assert counted == {
        ("v3", "Put", "true"): (1, 1.0),
        ("v3", "Put", "false"): (1, 1.0),
        ("v3", "DeleteRange", "true"): (1, 1.0),
    }
