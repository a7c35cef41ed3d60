"""A small sample of the damage matrix. `python -m tests.damage` runs all of it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.damage.directories import ORIGINS, build
from tests.damage.trials import COMPLETE, Trial, ViolationError, plan, run

pytestmark = [pytest.mark.slow, pytest.mark.interop]


@pytest.mark.parametrize("origin", ORIGINS)
def test_damage_yields_complete_data_or_a_named_failure(origin: str, tmp_path: Path) -> None:
    bases = build(origin, tmp_path)
    first = 1000 * (1 + list(ORIGINS).index(origin))
    outcomes = [run(trial, tmp_path) for trial in plan(bases, range(first, first + 5))]
    assert any(outcome != (COMPLETE, COMPLETE) for outcome in outcomes), "no trial damaged any data"


def test_a_trial_notices_missing_keys(tmp_path: Path) -> None:
    killed, stopped = build("fresh", tmp_path)
    with pytest.raises(ViolationError, match="wrong or incomplete data"):
        run(Trial(0, replace(stopped, path=killed.path), "store/LOCK", "missing"), tmp_path)
