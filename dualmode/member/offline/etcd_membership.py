"""Copy the membership from etcd's database, and correct it by the v2 store and the log, on which Raft has relied."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from google.protobuf.message import DecodeError

from dualmode.api import membershippb
from dualmode.errors import StorageError
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.offline.etcd_data import EtcdData
from dualmode.member.snapshots import v2_store
from dualmode.member.snapshots.conf_state import decode_conf_state
from dualmode.member.state import requests
from dualmode.member.state.buckets import BucketRows
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, EntryType


def import_membership(rows: BucketRows, data: EtcdData) -> Membership:
    """Write the members and the cluster's state at etcd's consistent index to `rows`, and return them."""
    for bucket in (b"cluster", b"members", b"members_removed"):
        for key, value in data.database.bbolt.items(bucket):
            rows.bucket_put(bucket, key, value)
    membership = Membership(rows)
    members_at_base: Sequence[Member] = ()
    with suppress(StorageError):  # There is no v2 store with members.
        at_base = v2_store.decode(data.v2_store)
        members_at_base = at_base.members
        if at_base.version:
            membership.set_cluster_version(at_base.version)
    if members_at_base:
        _recover_member_ids(membership, data, members_at_base)
    _keep_voters(membership, data.meta.conf_state, data.base)
    _recover_attributes(membership, data, members_at_base)
    if members_at_base or not data.base.index:
        _recover_updates(membership, data, members_at_base)
    return membership


def _recover_member_ids(membership: Membership, data: EtcdData, members_at_base: Sequence[Member]) -> None:
    """List exactly the members of the log snapshot, apart from those that the log adds or removes.

    After a restore by etcd 3.4, or --force-new-cluster, the database can still have the members of the former cluster.
    """
    changes = [ConfChange.decode(entry.data) for entry in data.entries if entry.type == EntryType.CONF_CHANGE]
    removed = {change.node_id for change in changes if change.type == ConfChangeType.REMOVE_NODE}
    additions = (ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE)
    known = {change.node_id for change in changes if change.type in additions} | {one.id for one in members_at_base}
    for member in membership.members():
        if member.id not in known:
            membership.erase(member.id)
    for member in members_at_base:
        if membership.get(member.id) is None and not (member.id in removed and membership.is_removed(member.id)):
            membership.erase(member.id)
            membership.put(member)


def _keep_voters(membership: Membership, encoded_conf_state: bytes, base: LogSnapshot) -> None:
    """Mark as voters the members that Raft knows as voters.

    Some etcd releases leave a promoted member marked as a learner in the database. A voter never becomes a learner
    again, so an older Raft configuration is reliable too.
    """
    voters = {*base.conf_state.voters, *(decode_conf_state(encoded_conf_state).voters if encoded_conf_state else ())}
    for member in membership.members():
        if member.is_learner and member.id in voters:
            membership.put(replace(member, is_learner=False))


def _recover_attributes(membership: Membership, data: EtcdData, members_at_base: Sequence[Member]) -> None:
    """Store the names, client URLs and cluster version that had been published at the consistent index.

    etcd 3.5 can leave them out of its database, and recovers them from its v2 store and its log as this does.
    """
    for member in members_at_base:
        if member.name or member.client_urls:
            membership.set_attributes(member.id, member.name, list(member.client_urls))
    for entry in data.applied_entries:
        if entry.type != EntryType.NORMAL or not entry.data:
            continue
        with suppress(DecodeError):  # etcd has applied the entry, and it is not needed again
            request = requests.decode(entry.data).request
            if isinstance(request, membershippb.ClusterMemberAttrSetRequest):
                attributes = request.member_attributes
                membership.set_attributes(request.member_ID, attributes.name, list(attributes.client_urls))
            elif isinstance(request, membershippb.ClusterVersionSetRequest):
                membership.set_cluster_version(request.ver)


def _recover_updates(membership: Membership, data: EtcdData, members_at_base: Sequence[Member]) -> None:
    """Store the peer URLs and the learners that Raft had at the consistent index.

    After a `member update`, some etcd releases keep the old URLs in their database, and others list a learner as a
    voter. The log also holds the changes that etcd rejected, so this follows all members' URLs to reject the same ones.
    """
    urls = {member.id: member.peer_urls for member in members_at_base}
    learners = set(data.base.conf_state.learners)
    for entry in data.applied_entries:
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
    for member in membership.members():
        recovered = replace(member, peer_urls=urls.get(member.id) or member.peer_urls)
        if member.id in learners and not member.is_learner:
            recovered = replace(recovered, is_learner=True, is_promotable=False)
        membership.put(recovered)
