"""Decides: what members of a release of etcd do not check when they apply an entry, and from which patch on they do."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.member.state.missing_checks import (
    NESTED_RIGHTS,
    NESTED_SPACE,
    PERMITTED_KEYS,
    PUT_RIGHTS,
    RANGES,
    RIGHTS_UNDER_ALARM,
    UPDATED_LEARNERS,
)
from dualmode.peer.identity_headers import is_before

#: Check -> by minor version, the first patch that makes it. Minor versions between have it from the beginning, those
#: before the first never have it.
_SINCE: Final[dict[int, tuple[tuple[int, int, int], ...]]] = {
    NESTED_RIGHTS: ((3, 4, 42), (3, 5, 28), (3, 6, 9)),
    PUT_RIGHTS: ((3, 4, 44), (3, 5, 30), (3, 6, 11)),
    NESTED_SPACE: ((3, 5, 33), (3, 6, 14), (3, 7, 1)),
    RIGHTS_UNDER_ALARM: ((3, 6, 0),),
    RANGES: ((3, 7, 0),),
    PERMITTED_KEYS: ((3, 4, 25), (3, 5, 8)),
    UPDATED_LEARNERS: ((3, 5, 31), (3, 6, 12)),
}


def _has_check(release: str, since: tuple[tuple[int, int, int], ...]) -> bool:
    for major, minor, patch in since:
        if is_before(release, major, minor + 1, 0):
            return not is_before(release, major, minor, patch)
    return True


def missing_in(release: str) -> int:
    """The checks (`state.missing_checks`) that an etcd of this release does not make."""
    return sum(check for check, since in _SINCE.items() if not _has_check(release, since))


def missing_in_any(releases: Iterable[str]) -> int:
    """The checks that one of them does not make."""
    missing = 0
    for release in releases:
        missing |= missing_in(release)
    return missing


#: The least patch of each minor version that has all that was mended in it.
LEAST: Final = ((3, 5, 33), (3, 6, 14), (3, 7, 1))


def least_of(release: str) -> str | None:
    """The release that an etcd should have instead of this one; None when it has all."""
    for major, minor, patch in LEAST:
        if is_before(release, major, minor + 1, 0):
            return f"{major}.{minor}.{patch}" if is_before(release, major, minor, patch) else None
    return None
