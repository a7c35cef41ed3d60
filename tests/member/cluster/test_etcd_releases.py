"""The checks that each etcd release omits at apply time, according to its tagged sources."""

from __future__ import annotations

import pytest

from dualmode.member.cluster.etcd_releases import least_of, missing_in, missing_in_any
from dualmode.member.state.missing_checks import (
    NESTED_RIGHTS,
    NESTED_SPACE,
    PERMITTED_KEYS,
    PUT_RIGHTS,
    RANGES,
    RIGHTS_UNDER_ALARM,
    UPDATED_LEARNERS,
)

OLDEST = UPDATED_LEARNERS | PERMITTED_KEYS
BEFORE_3_6 = RIGHTS_UNDER_ALARM | RANGES


@pytest.mark.parametrize(
    ("release", "missing", "least"),
    [
        (
            "3.4.23",
            OLDEST | NESTED_RIGHTS | PUT_RIGHTS | NESTED_SPACE | BEFORE_3_6,
            "3.5.33",
        ),
        ("3.4.41", UPDATED_LEARNERS | NESTED_RIGHTS | PUT_RIGHTS | NESTED_SPACE | BEFORE_3_6, "3.5.33"),
        ("3.4.45", UPDATED_LEARNERS | NESTED_SPACE | BEFORE_3_6, "3.5.33"),
        ("3.5.1", OLDEST | NESTED_RIGHTS | PUT_RIGHTS | NESTED_SPACE | BEFORE_3_6, "3.5.33"),
        ("3.5.28", UPDATED_LEARNERS | PUT_RIGHTS | NESTED_SPACE | BEFORE_3_6, "3.5.33"),
        ("3.5.30", UPDATED_LEARNERS | NESTED_SPACE | BEFORE_3_6, "3.5.33"),
        ("3.5.33", BEFORE_3_6, None),
        ("3.6.0", UPDATED_LEARNERS | NESTED_RIGHTS | PUT_RIGHTS | NESTED_SPACE | RANGES, "3.6.14"),
        ("3.6.11", UPDATED_LEARNERS | NESTED_SPACE | RANGES, "3.6.14"),
        ("3.6.14", RANGES, None),
        ("3.7.0", NESTED_SPACE, "3.7.1"),
        ("3.7.0-rc.0", NESTED_SPACE, "3.7.1"),
        ("3.7.1", 0, None),
        ("3.8.0", 0, None),
    ],
)
def test_releases(release: str, missing: int, least: str | None) -> None:
    assert (missing_in(release), least_of(release)) == (missing, least)


def test_what_one_does_not_check_does_not_count() -> None:
    assert missing_in_any([]) == 0
    assert missing_in_any(["3.7.1", "3.7.0", "3.6.14"]) == NESTED_SPACE | RANGES
