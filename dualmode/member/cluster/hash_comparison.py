"""Decides: whose data differs, from the hashes that members give of everything up to one revision.

Hashes tell something only when they are of the same revision and of the same compaction. Who is right, the majority of
all voters says; where there is none, it is only known that somebody is wrong (etcd 3.6 `CompactHashCheck`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from dualmode.peer.interface import KvHash

#: In place of a member's id: the data differs, and nobody knows whose is wrong.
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
    """The ids of those who have a revision, or a compaction, that the leader has not come to: it has confirmed that it
    leads after they answered, so they cannot have it from the log."""
    return sorted(
        one
        for one, response in others.items()
        if response.revision > revision or response.compact_revision > compact_revision
    )
