"""A sample of the sequences. `python -m tests.campaigns.recoveries --applications` runs more."""

import pytest

from tests.campaigns.recoveries.applications.sequence import run_sequence
from tests.member.directory.creation_times import needs_creation_times

pytestmark = [pytest.mark.slow, pytest.mark.full, needs_creation_times]


@pytest.mark.parametrize("seed", range(3))
def test_applications_keep_their_guarantees_through_recoveries(tmp_path, seed):
    result = run_sequence(seed, tmp_path / "hosts")
    assert not result.violation, "\n".join(result.steps)
