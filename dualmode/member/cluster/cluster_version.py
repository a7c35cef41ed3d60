"""The rules for the cluster version, and for the etcd release that a dualmode member reports to its peers.

etcd derives the cluster version from the releases of the members. dualmode is compatible with all of these releases, so
it reports the one it is configured for (`--highest-cluster-version`), or the cluster version if that is higher.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dualmode.peer.identity_headers import release_of
from dualmode.version import ETCD_VERSION

#: The cluster version until every member's release is known.
_LOWEST: Final = "3.0.0"


def counts_as(highest: str, cluster_version: str | None) -> str:
    """Return the release that a member reports to its peers, such as "3.6.0"."""
    release = max(release_of(highest), release_of(cluster_version))
    if release == release_of(ETCD_VERSION):
        return ETCD_VERSION
    return f"{release[0]}.{release[1]}.0"


def cluster_version_of(versions: Mapping[int, str | None]) -> str | None:
    """Return the lowest minor version among `versions`, or None if any member's version is unknown."""
    known = [release_of(version) for version in versions.values() if version is not None]
    if not known or len(known) < len(versions):
        return None
    major, minor = min(known)
    return f"{major}.{minor}.0"


def next_version(current: str | None, decided: str | None, downgrade_target: str) -> str | None:
    """Return the cluster version to propose, or None if it should not change.

    A downgrade does not wait for unreachable members: one of them may be waiting for it, and all others support the
    lower version.
    """
    if current is None:
        return decided or _LOWEST
    if downgrade_target:
        return downgrade_target if release_of(downgrade_target) < release_of(current) else None
    if decided is None:
        return None
    return decided if release_of(decided) > release_of(current) else None


def has_arrived(versions: Mapping[int, str | None], downgrade_target: str) -> bool:
    """Return whether every member reports the target version, which completes a downgrade."""
    return all(
        version is not None and release_of(version) == release_of(downgrade_target) for version in versions.values()
    )
