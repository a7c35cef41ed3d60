"""The work of planning grows no faster than the number of backups, all of which are kept by default."""

from dataclasses import replace

import pytest

from dualmode.backups.format.listing import read_listing
from dualmode.backups.format.names import Coverage, Record, SourceHealth, backup_name, stem_of
from dualmode.backups.format.segments import Segment
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.deletions import deletions
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.plan import Plan
from dualmode.backups.planning.plan_reports import describe_intervals
from dualmode.backups.planning.retention import KeepRule
from tests.harness.steps import count_steps

HOUR = 3600
WORK = {
    "choosing": lambda histories: Plan(histories, {}).newest(),
    "listing": lambda histories: describe_intervals(Plan(histories, {})),
    "pruning": lambda histories: deletions(histories, histories.entries[-1].backup.name, KeepRule(3), HOUR, 2e9),
}


class Name(str):
    """A file name whose comparisons count as steps, also within the search of a list."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other):
        return super().__eq__(other)


def hourly_chains(directory, count, chain_revisions):
    """Return the histories of backups that are 10 revisions apart, each with a chain."""
    sizes, changes, first = {}, [], ""
    for number in range(1, count + 1):
        time, revision = 1_700_000_000 + number * HOUR, 10 * number
        name = backup_name(time, revision, is_encrypted=True)
        stem, last = stem_of(name), revision + chain_revisions
        first = first or stem
        markers = Record(stem, first, SourceHealth.SOUND, 1, revision), Coverage(stem, "1", last)
        sizes |= {Name(name): 1000} | {marker.file_name: 0 for marker in markers}
        changes.append(Segment(stem, "1", 0, revision, last, (time + HOUR) * 1000, "0" * 16).path.partition("/")[2])
    return Histories(replace(read_listing(Directory(directory), sizes), changes=changes))


@pytest.mark.parametrize("chain_revisions", [5, 10], ids=["with gaps", "without gaps"])
@pytest.mark.parametrize("work", WORK)
def test_ten_times_the_backups_take_about_ten_times_the_steps(tmp_path, work, chain_revisions):
    few, many = (hourly_chains(tmp_path, count, chain_revisions) for count in (20, 200))
    assert len(many.chains) == 200
    assert count_steps(lambda: WORK[work](many)) < 12 * count_steps(lambda: WORK[work](few))
