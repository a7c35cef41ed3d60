"""The cluster's members and version, changed only by log entries and persisted in etcd's buckets."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from dualmode import limits
from dualmode.member.state.buckets import BucketRows
from dualmode.peer.identity_headers import release_of
from dualmode.peer.member import Member
from dualmode.raft import ConfState

_MEMBERS: Final = b"members"
_REMOVED: Final = b"members_removed"
_CLUSTER: Final = b"cluster"
_VERSION_ROW: Final = b"clusterVersion"
_NEW_FORM: Final = (3, 5)
_UNKNOWN_FORM: Final = (3, 0)


class Membership:
    """The current and removed members, and the cluster version."""

    def __init__(
        self,
        rows: BucketRows,
        max_learners: int = limits.MAX_LEARNERS,
        on_change: Callable[[int, Member | None], None] = lambda member_id, member: None,
        forgets_learners: Callable[[], bool] = lambda: False,
    ) -> None:
        """Load the membership from `rows`.

        `on_change` receives each changed member's ID and record, or None for a removed one. `forgets_learners` returns
        whether the cluster has etcd members that lose a learner's flag when its peer URLs are updated.
        """
        self._rows = rows
        self.max_learners = max_learners
        self._members: dict[int, Member] = {}
        self._removed: set[int] = set()
        #: For example "3.6.0". None until it has been decided.
        self.cluster_version: str | None = None
        self.on_change = on_change
        self.forgets_learners = forgets_learners
        self.load()

    def load(self) -> None:
        """Read the membership from the store, at start-up or after a snapshot."""
        rows = self._rows
        stored = (Member.from_json(json.loads(value)) for _, value in rows.bucket_rows(_MEMBERS))
        self._members = {member.id: member for member in stored}
        self._removed = {int(key, 16) for key, _ in rows.bucket_rows(_REMOVED)}
        version = rows.bucket_get(_CLUSTER, _VERSION_ROW)
        self.cluster_version = version.decode() if version else None

    def __len__(self) -> int:
        return len(self._members)

    @property
    def needs_old_form(self) -> bool:
        """Whether a member might predate etcd 3.5, and so needs v2 requests for member attributes and the version."""
        if self.cluster_version is None:
            return len(self._members) != 1
        return release_of(self.cluster_version) < _NEW_FORM

    @property
    def storage_version(self) -> str | None:
        """The storage version to report: the cluster version but at least 3.5.0, or None while that is undecided."""
        return max(self.cluster_version or "", "3.5.0", key=release_of) if self.knows_releases else None

    @property
    def knows_releases(self) -> bool:
        """Whether the cluster version reflects the oldest member.

        It is 3.0 or unset until all members have reported.
        """
        return self.cluster_version is not None and release_of(self.cluster_version) > _UNKNOWN_FORM

    @property
    def has_old_members(self) -> bool:
        """Whether a member is known to predate etcd 3.5, and so cannot apply entries with hashed passwords."""
        return self.knows_releases and self.needs_old_form

    def members(self) -> list[Member]:
        """Return all members in order of ID."""
        return [self._members[key] for key in sorted(self._members)]

    def conf_state(self) -> ConfState:
        """Return the Raft configuration that corresponds to the members."""
        members = self.members()
        return ConfState(
            voters=tuple(member.id for member in members if not member.is_learner),
            learners=tuple(member.id for member in members if member.is_learner),
        )

    def get(self, member_id: int) -> Member | None:
        """Return the member with this ID, or None."""
        return self._members.get(member_id)

    @property
    def learners(self) -> int:
        """The number of learners that can be promoted."""
        return sum(member.is_learner and member.is_promotable for member in self._members.values())

    @property
    def removed(self) -> list[int]:
        """The IDs of removed members, in ascending order."""
        return sorted(self._removed)

    def is_removed(self, member_id: int) -> bool:
        """Return whether this ID belonged to a removed member. Such an ID is never reused."""
        return member_id in self._removed

    def is_only_voter(self, member_id: int) -> bool:
        """Return whether this member is a voter and no other member is."""
        return self.conf_state().voters == (member_id,)

    def uses_any(self, peer_urls: Iterable[str], but: int = 0) -> bool:
        """Return whether a member other than `but` has one of these peer URLs."""
        taken = {url for member in self._members.values() if member.id != but for url in member.peer_urls}
        return not taken.isdisjoint(peer_urls)

    def put(self, member: Member) -> None:
        """Add or replace a member."""
        self._members[member.id] = member
        text = json.dumps(member.to_json(), separators=(",", ":"))
        self._rows.bucket_put(_MEMBERS, _row(member.id), text.encode())
        self.on_change(member.id, member)

    def remove(self, member_id: int) -> None:
        """Remove a member and record its ID as removed."""
        if self._members.pop(member_id, None) is not None:
            self._rows.bucket_delete(_MEMBERS, _row(member_id))
            self._rows.bucket_put(_REMOVED, _row(member_id), b"removed")
            self._removed.add(member_id)
            self.on_change(member_id, None)

    def note_removed(self, member_id: int) -> None:
        """Record an ID that a snapshot lists as removed."""
        self._rows.bucket_put(_REMOVED, _row(member_id), b"removed")
        self._removed.add(member_id)

    def set_attributes(self, member_id: int, name: str, client_urls: list[str]) -> None:
        """Set the name and client URLs that a member has published."""
        member = self._members.get(member_id)
        if member is not None:
            self.put(replace(member, name=name, client_urls=tuple(client_urls)))

    def set_cluster_version(self, version: str) -> None:
        """Set the cluster version that the leader has decided."""
        self.cluster_version = version
        self._rows.bucket_put(_CLUSTER, _VERSION_ROW, version.encode())


def _row(member_id: int) -> bytes:
    return f"{member_id:x}".encode()
