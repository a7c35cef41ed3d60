"""Decides: which version a cluster has, and as which release of etcd a member of ours counts in it.

etcd's members decide the cluster's version by the releases of its members, and let it go back down when the programs
have been exchanged for older ones. Ours speaks all of these releases, so it says the one that it is wanted as:
`--highest-cluster-version`, or what its cluster has already.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dualmode.peer.identity_headers import release_of
from dualmode.version import ETCD_VERSION

#: What is agreed on while nobody knows better.
_LOWEST: Final = "3.0.0"


def counts_as(highest: str, cluster_version: str | None) -> str:
    """The release that a member says to others: "3.7.1"."""
    release = max(release_of(highest), release_of(cluster_version))
    if release == release_of(ETCD_VERSION):
        return ETCD_VERSION
    return f"{release[0]}.{release[1]}.0"


def cluster_version_of(versions: Mapping[int, str | None]) -> str | None:
    """The version of a cluster whose members have these; None while one has not been heard of."""
    known = [release_of(version) for version in versions.values() if version is not None]
    if not known or len(known) < len(versions):
        return None
    major, minor = min(known)
    return f"{major}.{minor}.0"


def next_version(current: str | None, decided: str | None, downgrade_target: str) -> str | None:
    """What is to be agreed on now; None: nothing new. Down it goes whoever has not been heard: that may be the member
    which waits for it, and all others understand what is older."""
    if current is None:
        return decided or _LOWEST
    if downgrade_target:
        return downgrade_target if release_of(downgrade_target) < release_of(current) else None
    if decided is None:
        return None
    return decided if release_of(decided) > release_of(current) else None


def has_arrived(versions: Mapping[int, str | None], downgrade_target: str) -> bool:
    """Whether a downgrade is over: every member has the release that it goes to."""
    return all(
        version is not None and release_of(version) == release_of(downgrade_target) for version in versions.values()
    )
