"""Correct the membership that was copied from etcd's database."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from google.protobuf.message import DecodeError

from dualmode.api import membershippb
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.open_member import OpenMember
from dualmode.member.snapshots.conf_state import decode_conf_state
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, Entry, EntryType
from dualmode.storage.mvcc.store import Store


def recover_attributes(opened: OpenMember, members_at_base: Sequence[Member]) -> None:
    """Store the names and client URLs that the members had published at the consistent index.

    etcd 3.5 leaves them out of its database, and recovers them from its v2 store and its log as this does.
    """
    store = opened.store
    membership = Membership(store)
    store.begin_batch()
    for member in members_at_base:
        if member.name or member.client_urls:
            membership.set_attributes(member.id, member.name, list(member.client_urls))
    for entry in _applied_entries(opened):
        if entry.type != EntryType.NORMAL or not entry.data or requests.is_key_value_request(entry.data):
            continue
        with suppress(DecodeError):  # etcd has applied the entry, and it is not needed again
            request = requests.decode(entry.data).request
            if isinstance(request, membershippb.ClusterMemberAttrSetRequest):
                attributes = request.member_attributes
                membership.set_attributes(request.member_ID, attributes.name, list(attributes.client_urls))
    store.end_batch(store.state.applied_index, store.state.applied_term)


def recover_updates(opened: OpenMember, members_at_base: Sequence[Member], learners_at_base: Sequence[int]) -> None:
    """Store the peer URLs and the learners that Raft had at the consistent index.

    After a `member update`, some etcd releases keep the old URLs in their database, and others list a learner as a
    voter. The log also holds the changes that etcd rejected, so this follows all members' URLs to reject the same ones.
    """
    store = opened.store
    membership = Membership(store)
    urls = {member.id: member.peer_urls for member in members_at_base}
    learners = set(learners_at_base)
    for entry in _applied_entries(opened):
        if entry.type != EntryType.CONF_CHANGE:
            continue
        change = ConfChange.decode(entry.data)
        member_id = change.node_id
        was_admitted = membership.get(member_id) is not None or membership.is_removed(member_id)
        if change.type == ConfChangeType.ADD_NODE:  # a promotion, if the member exists
            learners.discard(member_id)
        if change.type == ConfChangeType.REMOVE_NODE:
            urls.pop(member_id, None)
        elif was_admitted and (member_id in urls) == (change.type == ConfChangeType.UPDATE_NODE):
            wanted = Member.from_json(json.loads(change.context)).peer_urls
            if all(set(wanted).isdisjoint(taken) for other, taken in urls.items() if other != member_id):
                urls[member_id] = wanted
                if change.type == ConfChangeType.ADD_LEARNER_NODE:
                    learners.add(member_id)
    store.begin_batch()
    for member in membership.members():
        recovered = replace(member, peer_urls=urls.get(member.id) or member.peer_urls)
        if member.id in learners and not member.is_learner:
            recovered = replace(recovered, is_learner=True, is_promotable=False)
        membership.put(recovered)
    store.end_batch(store.state.applied_index, store.state.applied_term)


def _applied_entries(opened: OpenMember) -> Iterator[Entry]:
    """Yield the entries after the log snapshot that etcd had applied."""
    log = opened.raft_storage
    for index in range(log.first_index(), min(opened.store.state.applied_index, log.last_index()) + 1):
        yield from log.entries(index, index + 1)


def keep_voters(store: Store, encoded_conf_state: bytes, base: LogSnapshot) -> None:
    """Mark as voters the members that Raft knows as voters.

    Some etcd releases leave a promoted member marked as a learner in the database. A voter never becomes a learner
    again, so an older Raft configuration is reliable too.
    """
    voters = {*base.conf_state.voters, *(decode_conf_state(encoded_conf_state).voters if encoded_conf_state else ())}
    membership = Membership(store)
    for member in membership.members():
        if member.is_learner and member.id in voters:
            membership.put(replace(member, is_learner=False))
