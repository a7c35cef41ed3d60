"""The planted bugs still apply to the source, and the simulation finds them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.campaigns.sim.planted.bugs import BUGS, SEEDS
from tests.campaigns.sim.planted.planting import ROOT, Bug, SourceCopy

pytestmark = pytest.mark.plain


def test_every_bug_can_be_planted() -> None:
    """If this fails, a change has touched the text that a bug replaces. Update its entry in `bugs.py`."""
    for bug in BUGS:
        compile(bug.planted_in(ROOT / "dualmode"), bug.name, "exec")


@pytest.mark.full
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_seed_fails_with_the_bug_and_passes_without_it(tmp_path: Path, bug: Bug) -> None:
    assert SourceCopy(tmp_path).finds(bug, range(SEEDS))
