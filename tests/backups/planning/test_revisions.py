"""The revision at which a restored cluster continues."""

import pytest

from dualmode.backups.planning.revisions import forced_revision, new_revision

NOW = 1_800_000_000
#: At 50,000 per second.
WRITES_PER_MINUTE = 3_000_000


def restored_revision(revision, age_seconds, delay_seconds=0):
    return new_revision([(revision, NOW - age_seconds)], NOW + delay_seconds)


@pytest.mark.parametrize("revision", [5, NOW * 100_000], ids=["never restored", "restored manually"])
@pytest.mark.parametrize("age_seconds", [600, -30, -5 * 3600, -24 * 3600])  # A fast clock dates a backup ahead.
def test_a_second_restore_of_a_backup_passes_all_writes_since_the_first(revision, age_seconds):
    first = restored_revision(revision, age_seconds)
    assert first >= revision + 1_000_000_000
    assert restored_revision(revision, age_seconds, 60) > first + WRITES_PER_MINUTE


def test_a_restore_passes_all_writes_since_that_of_any_other_backup():
    backups = [(5, 30 * 86_400), (90_000_000, 3600), (90_000_001, 10), (90_000_002, -365 * 86_400)]
    highest = max(restored_revision(*backup) for backup in backups) + WRITES_PER_MINUTE
    assert min(restored_revision(*backup, 60) for backup in backups) > highest


def test_a_restored_revision_has_at_most_14_digits_for_decades():
    assert restored_revision(5, 0, 25 * 365 * 86_400) < 10**14


def test_a_backup_dated_far_ahead_still_gets_the_minimum_bump():
    assert new_revision([(NOW * 100_000, NOW + 1e9)], NOW) - NOW * 100_000 == 1_000_000_000


def test_a_restore_of_an_old_backup_passes_that_of_a_backup_which_followed_a_restore():
    known = [(5, NOW - 7200), (restored_revision(5, 7200, -3600), NOW - 600)]
    assert new_revision(known, NOW + 60) > new_revision(known[1:], NOW) + WRITES_PER_MINUTE


@pytest.mark.parametrize(("taken_at", "now"), [(0, NOW), (NOW, 0), (NOW, 3 * NOW)])
def test_a_wrong_clock_gives_a_higher_revision_of_at_most_14_digits(taken_at, now):
    assert 10**12 < new_revision([(10**12, taken_at)], now) < 10**14


@pytest.mark.parametrize("revision", [5, restored_revision(5, 0), restored_revision(restored_revision(5, 0), 0)])
def test_forcing_a_second_survivor_passes_all_writes_since_the_first_was_forced(revision):
    first = forced_revision(revision + 10, NOW + 60)
    assert first >= revision + 1_000_000_000
    assert forced_revision(revision, NOW + 120) > first + WRITES_PER_MINUTE
    assert restored_revision(revision, 0, 180) > first + WRITES_PER_MINUTE


@pytest.mark.parametrize("now", [0, 2 * NOW])
def test_forcing_with_a_clock_that_is_wrong_by_decades_still_raises_the_revision(now):
    assert 1_000_000_005 <= forced_revision(5, now) < 10**10
