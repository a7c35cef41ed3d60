"""The revision at which a restored or forced cluster continues."""

import random

import pytest

from dualmode.backups.planning.revisions import new_revision

NOW = 1_800_000_000
DAY = 86_400
WRITES_PER_SECOND = 50_000
BY_CLOCK = new_revision([], NOW)
STARTS = {
    "never recovered": 5,
    "recovered a second ago": new_revision([], NOW - 1),
    "recovered with a clock that was an hour fast": new_revision([], NOW + 3600),
    "restored by 0.12.0": new_revision([], NOW + DAY) + 10**9,
    "restored with --bump-revision": NOW * 100_000,
}
each_start = pytest.mark.parametrize("revision", STARTS.values(), ids=STARTS)


@pytest.mark.parametrize("known", [[], [5], [5, BY_CLOCK - 1]])
def test_the_clock_decides_unless_a_known_revision_is_ahead(known):
    assert new_revision(known, NOW) == (NOW - 1_735_689_600) * 100_000


@each_start
@pytest.mark.parametrize("seed", range(5))
def test_each_recovery_passes_all_earlier_writes_whichever_of_them_it_knows(revision, seed):
    rng, now, seen = random.Random(seed), NOW, [revision]
    for _ in range(20):
        recovered = new_revision([rng.choice(seen)], now)
        assert recovered > seen[-1]
        seconds = rng.uniform(2, 10)
        seen += [recovered, recovered + int(seconds * WRITES_PER_SECOND)]
        now += seconds


@pytest.mark.parametrize("revision", [5, NOW * 100_000])
@pytest.mark.parametrize("seconds", [60, DAY, 365 * DAY])
def test_a_much_later_restore_of_the_same_backup_passes_all_writes_since_the_first(revision, seconds):
    assert new_revision([revision], NOW + seconds) > new_revision([revision], NOW) + seconds * WRITES_PER_SECOND


@each_start
def test_repeated_recoveries_do_not_run_away_from_the_clock(revision):
    first = last = new_revision([revision], NOW)
    for second in range(2, 201, 2):
        last = new_revision([last + 10], NOW + second)
    assert last == first + 200 * 100_000


@pytest.mark.parametrize("slow_seconds", [0, 2, 45, 3600])
def test_a_slow_clock_disturbs_later_recoveries_only_for_about_as_long_as_its_error(slow_seconds):
    first = new_revision([BY_CLOCK, 5], NOW - slow_seconds)
    assert first > BY_CLOCK + 100_000
    assert new_revision([BY_CLOCK], NOW + slow_seconds + 3) > first


def test_a_revision_has_at_most_14_digits_for_decades():
    assert new_revision([5], NOW + 25 * 365 * DAY) < 10**14


@pytest.mark.parametrize("now", [0, 1_735_689_600, 2 * NOW])
def test_a_clock_that_is_wrong_by_years_still_raises_the_revision(now):
    assert new_revision([BY_CLOCK], now) == BY_CLOCK + 10**9
