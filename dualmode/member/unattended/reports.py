"""The reports that members give each other about their data, on which all unattended decisions are based."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from dualmode.peer.member import Member

REPORT_PATH: Final = "/dualmode/report"


class State(StrEnum):
    """What a member can contribute to its cluster."""

    EMPTY = "empty"
    #: It has data, and takes no part in Raft until other members have confirmed that the data is current.
    STARTING = "starting"
    RUNNING = "running"
    #: Its data is damaged, diverged or rolled back.
    DAMAGED = "damaged"
    #: Its data belongs to an identity that was removed from the cluster.
    REMOVED = "removed"
    #: It runs etcd or an earlier release, so only its address is known.
    UNKNOWN = "unknown"


class LogEnd(NamedTuple):
    """The last entry of a Raft log. The greater of two is the more up-to-date log."""

    term: int = 0
    last_index: int = 0


@dataclass(frozen=True, slots=True)
class Report:
    """One member's description of itself and of the cluster as it knows it."""

    name: str
    peer_urls: tuple[str, ...]
    state: State = State.EMPTY
    #: A random value that identifies the process.
    run: str = ""
    #: The member's --cluster-size, which is 0 if it does not run unattended.
    size: int = 0
    token: str = ""
    #: A digest of --restore-from, or "" without that option.
    backups: str = ""
    cluster_id: int = 0
    member_id: int = 0
    term: int = 0
    log_end: LogEnd = field(default_factory=LogEnd)
    applied_index: int = 0
    is_leader: bool = False
    #: Whether no entry of its log makes it a voter, so that it has never counted towards a quorum.
    is_only_learner: bool = False
    members: tuple[Member, ...] = ()
    removed: frozenset[int] = frozenset()
    #: By member ID, the highest committed index that each other member is known to have stored.
    reached: Mapping[int, int] = field(default_factory=dict)
    #: The member's --cluster-forbid-empty.
    forbids_empty: bool = False

    @property
    def has_usable_data(self) -> bool:
        return self.state in (State.STARTING, State.RUNNING)

    def is_from(self, member: Member) -> bool:
        """Return whether this report comes from `member`, or from the process that has taken its place."""
        if self.member_id == member.id:
            return True
        if self.name and member.name:
            return self.name == member.name
        return not set(self.peer_urls).isdisjoint(member.peer_urls)

    def to_json(self) -> dict[str, Any]:
        """Return the form in which the report is sent."""
        return {
            "name": self.name,
            "peerURLs": self.peer_urls,
            "state": self.state,
            "run": self.run,
            "size": self.size,
            "token": self.token,
            "backups": self.backups,
            "clusterID": self.cluster_id,
            "memberID": self.member_id,
            "term": self.term,
            "logEnd": self.log_end,
            "appliedIndex": self.applied_index,
            "isLeader": self.is_leader,
            "isOnlyLearner": self.is_only_learner,
            "members": [member.to_json() for member in self.members],
            "removed": sorted(self.removed),
            "reached": sorted(self.reached.items()),
            "forbidsEmpty": self.forbids_empty,
        }

    @classmethod
    def from_json(cls, fields: Any) -> Report:
        """Create a report from the result of `to_json`. Raises `ValueError` if it is malformed."""
        try:
            return cls(
                name=str(fields["name"]),
                peer_urls=tuple(map(str, fields["peerURLs"])),
                state=State(fields["state"]),
                run=str(fields["run"]),
                size=int(fields["size"]),
                token=str(fields["token"]),
                backups=str(fields["backups"]),
                cluster_id=int(fields["clusterID"]),
                member_id=int(fields["memberID"]),
                term=int(fields["term"]),
                log_end=LogEnd(*map(int, fields["logEnd"])),
                applied_index=int(fields["appliedIndex"]),
                is_leader=bool(fields["isLeader"]),
                is_only_learner=bool(fields["isOnlyLearner"]),
                members=tuple(map(Member.from_json, fields["members"])),
                removed=frozenset(map(int, fields["removed"])),
                reached={int(member_id): int(index) for member_id, index in fields["reached"]},
                forbids_empty=bool(fields.get("forbidsEmpty")),  # Earlier releases do not send it.
            )
        except (KeyError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError(f"invalid report: {error!r}") from None


@dataclass(frozen=True, slots=True)
class Survey:
    """The reports of the other members that responded, and a description of each host that did not."""

    reports: tuple[Report, ...] = ()
    silent: tuple[str, ...] = ()

    def peers_of(self, own: Report) -> list[Report]:
        """Return the reports of the members with usable data of the same cluster.

        Removed members are left out, because after --force-new-cluster their history is no longer the cluster's.
        """
        return [
            report
            for report in self.reports
            if report.has_usable_data and report.cluster_id == own.cluster_id and report.member_id not in own.removed
        ]
