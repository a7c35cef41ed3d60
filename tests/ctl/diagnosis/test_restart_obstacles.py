"""A member that could not be checked before a restart is not passed in silence."""

import httpx
import pytest

from dualmode.ctl.diagnosis import queries
from dualmode.ctl.invocation.global_flags import GlobalOptions
from dualmode.diagnosis.findings import Diagnosis, finding
from dualmode.runtime.problems import Problem


@pytest.mark.parametrize(
    ("outcome", "obstacle", "warning"),
    [
        (None, "", ""),
        (Problem.SLOW_DISK, "", ""),
        (Problem.MEMBER_DOWN, "could not rejoin: The evidence.", ""),
        (Problem.CERTIFICATE_NOT_LOADED, "could not rejoin: The evidence.", ""),
        (httpx.ReadTimeout("timed out"), "cannot check", ""),
        (httpx.RemoteProtocolError("not HTTP/1.1"), "", "was not checked"),
    ],
)
def test_what_counts_as_an_obstacle(monkeypatch, capsys, outcome, obstacle, warning):
    async def fetch(session, url, token):
        if isinstance(outcome, Exception):
            raise outcome
        return outcome and Diagnosis("dualmode", "leader", (finding(outcome, "m2", "The evidence.", ""),))

    monkeypatch.setattr(queries, "_fetch_diagnosis", fetch)
    found = queries.obstacles_to_restarts(GlobalOptions(given=frozenset()), ["http://m1:2379"])
    assert obstacle in found["http://m1:2379"] if obstacle else not found
    assert warning in capsys.readouterr().err
