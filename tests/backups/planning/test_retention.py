"""The retention policy for backups."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.backups.planning.retention import KeepRule, parse_rule

HOUR, DAY = 3600, 86400


def test_the_newest_backup_of_each_hour_day_and_week_is_kept():
    """Each rule keeps the newest backup of its last N periods. One backup may satisfy several rules."""
    times = [3 * DAY + hour * HOUR / 2 for hour in range(48 * 5)]  # two an hour for five days
    kept = KeepRule(hours=3, days=2, weeks=1, keeps_recent=False).kept(times)
    newest = max(times)
    assert kept == {newest, newest - HOUR, newest - 2 * HOUR, newest - DAY}


def test_hours_without_a_backup_do_not_count_toward_the_hourly_limit():
    assert KeepRule(hours=2).kept([0, 100 * HOUR, 200 * HOUR]) == {100 * HOUR, 200 * HOUR}


def test_without_a_rule_everything_is_kept():
    assert KeepRule().kept([1, 2]) == {1, 2}


@pytest.mark.slow
@given(st.lists(st.floats(0, 1e9), min_size=1), st.integers(0, 5), st.integers(0, 5), st.integers(0, 5))
def test_the_newest_backup_is_always_kept(times, hours, days, weeks):
    kept = KeepRule(hours, days, weeks).kept(times)
    assert max(times) in kept
    assert kept <= set(times)


def test_a_retention_rule_is_parsed():
    assert parse_rule("24h, 7d,4w") == KeepRule(24, 7, 4)
    assert parse_rule("") == KeepRule()
    with pytest.raises(ValueError, match="7 days"):
        parse_rule("24h,7 days")
