"""The areas follow the files that they name."""

from tests.campaigns.mutation.__main__ import matching
from tests.campaigns.mutation.areas import AREAS


def test_every_pattern_matches_a_file() -> None:
    for area in AREAS.values():
        for directory, patterns in (("dualmode", area.modules), ("tests", area.tests)):
            assert [pattern for pattern in patterns.split() if not matching(directory, pattern)] == []
