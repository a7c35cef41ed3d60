"""Identify corrupt members from the hashes that they report for one revision.

Hashes are comparable only if they have the same revision and compacted revision. The majority of all members is taken
to be right. Without a majority, the corrupt member is unknown (as in etcd 3.6's `CompactHashCheck`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from dualmode.peer.interface import KvHash

#: Used instead of a member ID when the data differs but there is no majority.
UNKNOWN_MEMBER: Final = 0


def differing(own_id: int, own: KvHash, others: Mapping[int, KvHash], members: int) -> list[int]:
    """Return the IDs of the outvoted members, among those that have the same compacted revision as this one."""
    hashes = {own_id: own.hash} | {
        one: response.hash for one, response in others.items() if response.compact_revision == own.compact_revision
    }
    return outvoted(hashes, members)


def outvoted(values: Mapping[int, int], members: int) -> list[int]:
    """Return the IDs whose value differs from the majority's; `[UNKNOWN_MEMBER]` if no value has a majority."""
    counts = Counter(values.values())
    if len(counts) < 2:
        return []
    (most, count), *_ = counts.most_common(1)
    if count < members // 2 + 1:
        return [UNKNOWN_MEMBER]
    return sorted(one for one, found in values.items() if found != most)


def ahead(others: Mapping[int, KvHash], revision: int, compact_revision: int) -> list[int]:
    """Return the IDs of the members whose revision or compacted revision is ahead of the leader's.

    The leader confirmed its leadership after they responded, so they cannot have reached that state through the log.
    """
    return sorted(
        one
        for one, response in others.items()
        if response.revision > revision or response.compact_revision > compact_revision
    )
