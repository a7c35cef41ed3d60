"""The planted bugs still apply to the source, and the search for one works."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.campaigns.sim.planted.__main__ import KNOWN_SEEDS
from tests.campaigns.sim.planted.bugs import BUGS, INVENTED_BUGS
from tests.campaigns.sim.planted.planting import ROOT, Bug, SourceCopy

pytestmark = pytest.mark.plain


def test_every_bug_can_be_planted() -> None:
    """If this fails, a change has touched the text that a bug replaces. Update its entry in `bugs.py`."""
    for bug in BUGS:
        for path, source in bug.planted_in(ROOT / "dualmode").items():
            assert source != path.read_text(), bug.name
    assert len({bug.name for bug in BUGS}) == len(BUGS)


def test_each_known_seed_belongs_to_a_bug() -> None:
    assert json.loads(KNOWN_SEEDS.read_text()).keys() <= {bug.name for bug in BUGS}


@pytest.mark.full
def test_a_search_runs_the_copy_with_the_bug(tmp_path: Path) -> None:
    """With this bug most interval reads raise KeyError. The failure must come from the copy."""
    bug = Bug("ranges-fail", "member/state/kv/ranges.py", "if _is_ranked(request):", "if {}[0]:")
    copy = SourceCopy(tmp_path)
    with copy.planted(bug):
        finding = copy.simulate("fast", range(30))
    assert finding is not None
    assert str(tmp_path) in finding.violation


@pytest.mark.full
@pytest.mark.parametrize("bug", INVENTED_BUGS, ids=lambda bug: bug.name)
def test_needless_errors_and_delays_are_found(tmp_path: Path, bug: Bug) -> None:
    """Most seeds expose each of these."""
    copy = SourceCopy(tmp_path)
    with copy.planted(bug):
        finding = copy.simulate(bug.mode, range(30))
    assert finding is not None
    assert "no fault explains" in finding.violation
