"""A sample of the campaign."""

import math

import pytest

from tests.campaigns.runbooks.incidents import INCIDENTS
from tests.campaigns.runbooks.run import run_campaign


@pytest.mark.slow
@pytest.mark.full
def test_one_incident_that_keeps_the_history_and_one_that_ends_it_are_resolved_under_load(tmp_path):
    sample = [next(one for one in INCIDENTS if one.heading and one.ends_history == ends) for ends in (False, True)]
    summary = run_campaign(tmp_path, math.inf, print, sample)
    assert summary["incidents"] == len(sample)
    assert summary["acknowledged writes, all present"] > 0
