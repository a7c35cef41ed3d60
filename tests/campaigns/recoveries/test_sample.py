"""A sample of the sequences. `python -m tests.campaigns.recoveries` runs more."""

import pytest

from tests.campaigns.recoveries.sequence import run_sequence
from tests.member.directory.creation_times import needs_creation_times

pytestmark = [pytest.mark.slow, needs_creation_times]


@pytest.mark.parametrize("seed", [1, 5, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(8, 20))])
def test_no_sequence_of_recoveries_loses_a_write_or_repeats_a_revision(tmp_path, seed):
    result = run_sequence(seed, tmp_path / "hosts")
    assert not result.violation, "\n".join(result.steps)
