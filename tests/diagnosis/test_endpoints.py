"""A client URL that fails is a warning, unless `ctl` seems to run outside the members' network."""

import pytest

from dualmode.diagnosis.comparison import compare
from dualmode.diagnosis.findings import Diagnosis, ListedMember
from dualmode.peer.failures import Failure, FailureKind

FORWARDED, M1, M2 = "http://localhost:2379", "http://m1:2379", "http://m2:2379"
LEADER = Diagnosis("dualmode", "leader", members=(ListedMember("1", (M1,)), ListedMember("2", (M2,))))


@pytest.mark.parametrize(
    ("given_urls", "kind", "severity"),
    [
        pytest.param([FORWARDED], FailureKind.UNRESOLVED, "note", id="one forwarded port"),
        pytest.param([FORWARDED, M2], FailureKind.UNKNOWN, "warning", id="the operator named the URL"),
        pytest.param([M1], FailureKind.UNKNOWN, "warning", id="another advertised URL works"),
        pytest.param([FORWARDED], FailureKind.TLS, "warning", id="it is reached, but TLS fails"),
    ],
)
def test_the_severity_of_a_failure_at_m2(given_urls, kind, severity):
    [found] = compare({given_urls[0]: LEADER, M2: Failure("failed", kind)}, inspected={}, given_urls=given_urls)
    assert (found.problem, found.severity) == ("endpoint-down", severity)
