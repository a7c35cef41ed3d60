"""The checker against real members: a short version of `make judge`, and the detection of injected bugs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.campaigns.linearizability.run import Plan, run
from tests.campaigns.sim.trace import Violation

pytestmark = pytest.mark.interop


@pytest.mark.full
@pytest.mark.parametrize("members", [1, 3])
def test_a_short_run_with_failing_members_is_linearizable(members: int, tmp_path: Path) -> None:
    """`run` loads real members while it injects faults, and raises if the history is not linearizable."""
    statistics = run(tmp_path, Plan(seconds=8.0, members=members))
    assert statistics["calls done"]


@pytest.mark.full
@pytest.mark.plain
@pytest.mark.parametrize(
    ("bug", "faults", "message"),
    [
        ("late-header", (), "returned key|has wrong values"),
        ("early-deadline", ("starved",), "was also applied|no request explains"),
    ],
)
def test_an_injected_bug_is_detected(bug: str, faults: tuple[str, ...], message: str, tmp_path: Path) -> None:
    """A member is patched with a bug, and the linearizability checker must report it.

    "late-header" reports too new a revision for a range. "early-deadline" makes clients retry an applied write.
    """
    plan = Plan(seconds=600.0, members=1, programs=(bug,), calls_per_second=20.0, faults=faults)
    with pytest.raises(Violation, match=message):
        run(tmp_path, plan)
