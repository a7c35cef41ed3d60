"""The checks that each etcd release omits when it applies an entry, and the patch releases that added them."""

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

#: For each check, the first patch release that has it in each minor version. Earlier minor versions never have the
#: check, and later ones always do.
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
    """Return the bit mask of the checks (`state.missing_checks`) that etcd `release` omits."""
    return sum(check for check, since in _SINCE.items() if not _has_check(release, since))


def missing_in_any(releases: Iterable[str]) -> int:
    """Return the bit mask of the checks that at least one of `releases` omits."""
    missing = 0
    for release in releases:
        missing |= missing_in(release)
    return missing


#: For each minor version, the first patch release that has all of that version's fixes.
LEAST: Final = ((3, 5, 33), (3, 6, 14), (3, 7, 1))


def least_of(release: str) -> str | None:
    """Return the release to which an etcd of `release` should be upgraded, or None if it is recent enough."""
    for major, minor, patch in LEAST:
        if is_before(release, major, minor + 1, 0):
            return f"{major}.{minor}.{patch}" if is_before(release, major, minor, patch) else None
    return None
