"""Membership changes as log entries: building, validating and applying them.

Every member validates a change when it applies it, like etcd's `membership.ValidateConfigurationChange`. All have the
same membership at that point, so all agree. An invalid change is passed to Raft with member ID 0, which changes
nothing. After a restart, Raft resumes from the stored membership without validating again.

Some etcd releases record a learner as a voter when they are asked to update its peer URLs. Raft still treats it as a
learner, but those members refuse to promote it, so all members must refuse. The remedy is to update its URLs through
another member, or to remove and add it again. Only the latter works once no such release is in the cluster.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, ConfState, Entry, EntryType, RawNode, decode_change


def member_json(member: Member, is_promotion: bool = False) -> bytes:
    """Return the JSON context of a membership change, in etcd's format."""
    fields = member.to_json()
    if is_promotion:
        fields |= {"peerURLs": None, "isPromote": True}
    return json.dumps(fields, separators=(",", ":")).encode()


def add_change(change_id: int, member: Member) -> ConfChange:
    """Return the change that adds a voter or a learner."""
    kind = ConfChangeType.ADD_LEARNER_NODE if member.is_learner else ConfChangeType.ADD_NODE
    return ConfChange(kind, member.id, member_json(member), change_id)


def promote_change(change_id: int, member_id: int) -> ConfChange:
    """Return the change that promotes a learner to a voter."""
    return ConfChange(ConfChangeType.ADD_NODE, member_id, member_json(Member(member_id, ()), True), change_id)


def remove_change(change_id: int, member_id: int) -> ConfChange:
    """Return the change that removes a member permanently."""
    return ConfChange(ConfChangeType.REMOVE_NODE, member_id, b"", change_id)


def update_change(change_id: int, member: Member) -> ConfChange:
    """Return the change that updates a member's peer URLs."""
    return ConfChange(ConfChangeType.UPDATE_NODE, member.id, member_json(member), change_id)


def add_member_entry(index: int, term: int, member: Member) -> Entry:
    """Return the entry that adds a member at bootstrap. As in etcd, its change ID is 0."""
    return Entry(EntryType.CONF_CHANGE, term, index, add_change(0, member).encode())


@dataclass(frozen=True, slots=True)
class AppliedChange:
    """The result of applying one membership change."""

    change_id: int
    conf_state: ConfState  # the configuration after this entry
    error: RpcError | None  # why the change was rejected, if it was
    #: Whether another release, or another limit on learners, might give another result.
    is_dependent: bool = False


def apply_conf_change(node: RawNode, membership: Membership, entry: Entry) -> AppliedChange:
    """Apply a membership change to `membership` and, if it is valid, to the Raft node."""
    change = decode_change(entry)
    if not isinstance(change, ConfChange):
        return AppliedChange(0, node.apply_conf_change(change, entry.index), None)
    is_dependent, error = updates_learner(membership, change), change_members(membership, change)
    if error is not None:
        change = replace(change, node_id=0)
        is_dependent = is_dependent or error == errors.TOO_MANY_LEARNERS
    return AppliedChange(change.id, node.apply_conf_change(change, entry.index), error, is_dependent)


def updates_learner(membership: Membership, change: ConfChange) -> bool:
    """Return whether `change` updates the peer URLs of a learner, which some releases then list as a voter."""
    member = membership.get(change.node_id)
    return change.type == ConfChangeType.UPDATE_NODE and member is not None and member.is_learner


def change_members(membership: Membership, change: ConfChange) -> RpcError | None:
    """Apply a change to the membership, or return the error that rejects it."""
    forgets_learner = updates_learner(membership, change) and membership.forgets_learners()
    return change_members_by_rules(membership, change, membership.max_learners, forgets_learner)


def change_members_by_rules(
    membership: Membership, change: ConfChange, max_learners: int, forgets_learner: bool
) -> RpcError | None:
    """Do what `change_members` does, with the given rules for learners instead of the membership's."""
    member_id = change.node_id
    if membership.is_removed(member_id):
        return errors.MEMBER_NOT_FOUND()
    if change.type == ConfChangeType.REMOVE_NODE:
        return _remove(membership, member_id)
    described = _context_of(change)
    if described is None:
        return errors.BAD_MEMBER_URLS()
    (fields, member), known = described, membership.get(member_id)
    if change.type == ConfChangeType.UPDATE_NODE:
        return _update(membership, known, member, forgets_learner)
    if fields.get("isPromote"):
        return _promote(membership, known)
    is_learner = change.type == ConfChangeType.ADD_LEARNER_NODE
    return _add(membership, known, replace(member, is_learner=is_learner), max_learners)


def _context_of(change: ConfChange) -> tuple[dict[str, Any], Member] | None:
    """Return the change's JSON context and its member, or None if it is malformed.

    An entry must never crash a member.
    """
    try:
        fields: dict[str, Any] = json.loads(change.context)
        member = Member.from_json(fields)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return None
    return (fields, member) if member.id == change.node_id else None


def _add(membership: Membership, known: Member | None, member: Member, max_learners: int) -> RpcError | None:
    if known is not None:
        return errors.MEMBER_EXISTS()
    if membership.uses_any(member.peer_urls):
        return errors.PEER_URL_EXISTS()
    if member.is_learner and membership.learners >= max_learners:
        return errors.TOO_MANY_LEARNERS()
    membership.put(member)
    return None


def _remove(membership: Membership, member_id: int) -> RpcError | None:
    if membership.get(member_id) is None:
        return errors.MEMBER_NOT_FOUND()
    # Concurrent removals can each pass the checks before the log. etcd panics on this entry, also at every restart,
    # so no member continues with another result.
    if membership.is_only_voter(member_id):
        return errors.NOT_ENOUGH_STARTED()
    membership.remove(member_id)
    return None


def _promote(membership: Membership, known: Member | None) -> RpcError | None:
    if known is None:
        return errors.MEMBER_NOT_FOUND()
    if not (known.is_learner and known.is_promotable):
        return errors.MEMBER_NOT_LEARNER()
    membership.put(replace(known, is_learner=False))
    return None


def _update(membership: Membership, known: Member | None, member: Member, forgets_learner: bool) -> RpcError | None:
    if known is None:
        return errors.MEMBER_NOT_FOUND()
    if membership.uses_any(member.peer_urls, but=member.id):
        return errors.PEER_URL_EXISTS()
    is_promotable = known.is_promotable
    if known.is_learner and forgets_learner:
        is_promotable = member.is_learner
    membership.put(replace(known, peer_urls=member.peer_urls, is_promotable=is_promotable))
    return None
