"""Decide what the members' revisions and hashes prove. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dualmode.member.cluster.corruption import outvoted_members
from dualmode.member.cluster.positions import Position, Positions, describe_difference
from dualmode.raft.quorum import quorum_of


class Verdict(NamedTuple):
    """The result of comparing one value."""

    #: Whether a majority has this member's value.
    is_confirmed: bool
    #: The members that differ from the majority, or `UNKNOWN_MEMBER` if some differ and there is no majority.
    outvoted: list[int]
    difference: str
    #: Why the other members could not be compared, by ID.
    failures: Mapping[int, str]


def verdict_on(own_id: int, subject: str, values: Mapping[int, int], failures: Mapping[int, str]) -> Verdict:
    """Judge the `values` of the members that have responded, including this one. The others have `failures`."""
    members = len(values) + len(failures)
    is_confirmed = list(values.values()).count(values[own_id]) >= quorum_of(members)
    return Verdict(is_confirmed, outvoted_members(values, members), describe_difference(subject, values), failures)


def verdict_on_revisions(own_id: int, found: Positions) -> Verdict:
    """Judge the revisions. Under writes, only one that this member did not pass meanwhile proves anything."""
    lowest, highest = found.before.revision, found.after.revision
    values, failures = {own_id: highest}, dict(found.failures)
    for member_id, peer in found.peers.items():
        if peer.revision < 0 or (lowest < highest and lowest <= peer.revision <= highest):
            failures[member_id] = ""
        else:
            values[member_id] = peer.revision
    return verdict_on(own_id, "revisions", values, failures)


def revision_offset(peer: Position, trail: Iterable[tuple[int, int]], last_revision: int) -> int:
    """Return by how much a peer's revision exceeds this member's at the same index, given the `Applier.trail`."""
    own = next((revision for index, revision in trail if index > peer.applied_index), last_revision)
    return 0 if peer.revision < 0 else peer.revision - own
