"""The rules for the cluster version and for the release that a member reports."""

import pytest

import dualmode
from dualmode.member.cluster.version_monitor import (
    cluster_version_of,
    is_downgrade_complete,
    next_version,
    reported_release,
)


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        ({1: "3.7.1", 2: "3.5.1", 3: "3.6.9"}, "3.5.0"),
        ({1: "3.6.0", 2: None}, None),
        ({1: "3.7.1"}, "3.7.0"),
        ({}, None),
        ({1: "3.6.0", 2: "nonsense"}, "2.0.0"),
    ],
)
def test_the_cluster_version_is_the_lowest_minor_version_if_all_members_are_known(
    versions: dict[int, str | None], expected: str | None
) -> None:
    assert cluster_version_of(versions) == expected


@pytest.mark.parametrize(
    ("highest", "cluster_version", "expected"),
    [
        ("3.6", None, "3.6.0"),
        ("3.6", "3.5.0", "3.6.0"),
        ("3.6", "3.7.0", dualmode.ETCD_VERSION),
        ("3.5", "3.6.0", "3.6.0"),
        ("3.7", "3.6.0", dualmode.ETCD_VERSION),
    ],
)
def test_the_reported_release_follows_the_option_and_the_cluster_version(
    highest: str, cluster_version: str | None, expected: str
) -> None:
    """`highest` is the configured limit. A higher cluster version overrides it, as etcd never lowers that."""
    assert reported_release(highest, cluster_version) == expected


def test_a_downgrade_completes_when_all_members_run_the_target_version() -> None:
    assert is_downgrade_complete({1: "3.6.0", 2: "3.6.14"}, "3.6.0")
    assert not is_downgrade_complete({1: "3.6.0", 2: "3.7.1"}, "3.6.0")
    assert not is_downgrade_complete({1: "3.6.0", 2: None}, "3.6.0")


@pytest.mark.parametrize(
    ("current", "decided", "downgrade", "expected"),
    [
        (None, "3.5.0", "", "3.5.0"),
        (None, None, "", "3.0.0"),
        ("3.5.0", "3.6.0", "", "3.6.0"),
        ("3.6.0", "3.6.0", "", None),
        ("3.6.0", "3.5.0", "", None),
        ("3.5.0", None, "", None),
        ("3.6.0", "3.6.0", "3.5.0", "3.5.0"),
        ("3.5.0", "3.6.0", "3.5.0", None),
        ("3.5.0", "3.5.0", "3.5.0", None),
        ("3.6.0", None, "3.5.0", "3.5.0"),  # a newly added member can join only after this
        ("3.6.0", "3.5.0", "3.5.0", "3.5.0"),  # a member that has already joined
        ("3.5.0", None, "3.5.0", None),
    ],
)
def test_the_cluster_version_falls_only_during_a_downgrade(
    current: str | None, decided: str | None, downgrade: str, expected: str | None
) -> None:
    """`decided` is the lowest version of the members, and `expected` the version to propose (None: no change)."""
    assert next_version(current, decided, downgrade) == expected
