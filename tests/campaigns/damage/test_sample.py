"""A small sample of the damage matrix. `python -m tests.campaigns.damage` runs all of it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.campaigns.damage.directories import ORIGINS, build
from tests.campaigns.damage.trials import COMPLETE, Trial, ViolationError, plan, run

pytestmark = [pytest.mark.slow, pytest.mark.interop]


@pytest.mark.full
@pytest.mark.parametrize("origin", ORIGINS)
def test_a_member_with_a_damaged_file_serves_complete_data_or_fails_with_a_reason(origin: str, tmp_path: Path) -> None:
    """`run` damages a file and starts the member twice. It raises on any other outcome."""
    bases = build(origin, tmp_path)
    first = 1000 * (1 + list(ORIGINS).index(origin))
    outcomes = [run(trial, tmp_path) for trial in plan(bases, range(first, first + 5))]
    assert any(outcome != (COMPLETE, COMPLETE) for outcome in outcomes), "no trial damaged any data"


@pytest.mark.full
def test_the_damage_check_detects_missing_keys(tmp_path: Path) -> None:
    """The trial expects the keys of a later state than its directory holds. The damage itself is harmless."""
    killed, stopped = build("fresh", tmp_path)
    with pytest.raises(ViolationError, match="wrong or incomplete data"):
        run(Trial(0, replace(stopped, path=killed.path), "snap/db/README", "missing"), tmp_path)
