"""The reports that members give each other about their data, on which all unattended decisions are based."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from enum import StrEnum
from typing import Any, Final

from dualmode.member.replica.term_starts import have_forked
from dualmode.peer.epoch import Epoch, first_missed
from dualmode.peer.member import Member
from dualmode.raft.log_end import LogEnd
from dualmode.runtime.frozen import frozen

REPORT_PATH: Final = "/dualmode/report"


class State(StrEnum):
    """What a member can contribute to its cluster."""

    EMPTY = "empty"
    #: It has intact data, but takes no part in Raft yet.
    STARTING = "starting"
    RUNNING = "running"
    #: Its data is damaged, diverged or rolled back.
    DAMAGED = "damaged"
    #: Its data belongs to an identity that was removed from the cluster.
    REMOVED = "removed"
    #: It runs etcd or an earlier release, so only its address is known.
    UNKNOWN = "unknown"


@frozen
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
    #: The addresses in its --cluster-hosts.
    hosts: tuple[str, ...] = ()
    #: The peer URLs of the members that have called it.
    callers: tuple[str, ...] = ()
    #: By member ID, the IDs of its own data directory and of those that it knows. Earlier releases send none.
    data_dirs: Mapping[int, str] = field(default_factory=dict)
    #: Whether the operator has ended its wait for absent members, and there has been no leader since.
    has_waived: bool = False
    #: Whether it is DAMAGED only in that the end of its log is missing.
    has_lost_log_end: bool = False
    #: Whether it is about to force a new cluster.
    is_forcing: bool = False
    #: Whether it was started with --force-new-cluster, which a restart with the same options would ignore.
    has_force_flag: bool = False
    epoch: Epoch | None = None
    has_leader: bool = False
    #: The last entry that it knows to be committed, and the committed entries around the starts of recent terms.
    committed: LogEnd = field(default_factory=LogEnd)
    term_starts: tuple[LogEnd, ...] = ()
    #: The names of the members to which its size refers (`upkeep.py`), or None for all.
    sized_names: frozenset[str] | None = None

    @property
    def has_usable_data(self) -> bool:
        return self.state in (State.STARTING, State.RUNNING)

    @property
    def is_forceable(self) -> bool:
        """Whether a new cluster could be forced on this member's data."""
        return self.has_usable_data or self.has_lost_log_end

    @property
    def voter_ids(self) -> list[int]:
        return [member.id for member in self.members if not member.is_learner]

    @property
    def data_identity(self) -> str:
        """The cluster, the member and the data directory that this report describes."""
        return f"{self.cluster_id:x} {self.member_id:x} {self.data_dirs.get(self.member_id, '')}"

    def knows_data_dir_of(self, other: Report) -> bool:
        """Return whether this member has dealt with the very data directory that `other` describes."""
        theirs = other.data_dirs.get(other.member_id)
        return theirs is not None and self.data_dirs.get(other.member_id) == theirs

    def shares_history(self, other: Report) -> bool:
        """Return whether both are of one cluster. A restored cluster can have the lost one's IDs, but not its data.

        Members that were forced separately have become two clusters.
        """
        if first_missed(self.epoch, other.epoch) and first_missed(other.epoch, self.epoch):
            return False
        if self._is_restored_without(other) or other._is_restored_without(self):
            return False
        both = {self.member_id, other.member_id} & self.data_dirs.keys() & other.data_dirs.keys()
        return self.cluster_id == other.cluster_id and all(self.data_dirs[one] == other.data_dirs[one] for one in both)

    def _is_restored_without(self, other: Report) -> bool:
        missed = first_missed(other.epoch, self.epoch)
        return bool(missed and missed.is_restore) and (self.member_id in other.removed or not self.has_admitted(other))

    def lists(self, member_id: int) -> bool:
        """Return whether this member's list of members has `member_id`."""
        return any(member.id == member_id for member in self.members)

    @property
    def _known_ids(self) -> set[int]:
        return {self.member_id, *self.removed, *(member.id for member in self.members)}

    def has_admitted(self, other: Report) -> bool:
        """Return whether `other` knows an ID that was issued in this member's epoch, which it may not have learned."""
        earlier_ids = {self.epoch.member_id, *self.epoch.removed} if self.epoch else set()
        return bool(self._known_ids & other._known_ids - earlier_ids - {0})

    def has_other_log(self, other: Report) -> bool:
        """Return whether the two members have committed different entries at one index."""
        return have_forked({*self.term_starts, self.committed}, {*other.term_starts, other.committed})

    def fork_from(self, other: Report) -> LogEnd | None:
        """Return where the epoch of `other` ended, if this member is in a later one."""
        missed = first_missed(other.epoch, self.epoch)
        return missed.fork if missed and not self.has_admitted(other) else None

    def succeeds(self, other: Report) -> bool:
        """Return whether this member has continued from the data of `other`, in a later epoch or after a rollback."""
        if not self.has_usable_data or other.state in (State.EMPTY, State.UNKNOWN):
            return False
        if not other.cluster_id:  # Only its epoch is readable.
            return self.fork_from(other) is not None
        if not self.shares_history(other) or other.fork_from(self) is not None:
            return False
        if self.fork_from(other) is not None:
            return True
        return self._precedence_over(other) > other._precedence_over(self) and self.has_other_log(other)

    def _precedence_over(self, other: Report) -> tuple[bool, bool, LogEnd]:
        # An early copy of a sole voter elects itself, so its later term is no reason for the real cluster to stop.
        return other.member_id in self.removed, self.voter_ids != [self.member_id], self.committed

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
            "hosts": self.hosts,
            "callers": self.callers,
            "dataDirs": sorted(self.data_dirs.items()),
            "hasWaived": self.has_waived,
            "hasLostLogEnd": self.has_lost_log_end,
            "isForcing": self.is_forcing,
            "hasForceFlag": self.has_force_flag,
            "forcing": self.epoch and self.epoch.to_json(),
            "hasLeader": self.has_leader,
            "committed": self.committed,
            "termStarts": self.term_starts,
            "sizedNames": None if self.sized_names is None else sorted(self.sized_names),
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
                # Earlier releases do not send the remaining fields.
                forbids_empty=bool(fields.get("forbidsEmpty")),
                hosts=tuple(map(str, fields.get("hosts", ()))),
                callers=tuple(map(str, fields.get("callers", ()))),
                data_dirs={int(member_id): str(one) for member_id, one in fields.get("dataDirs", ())},
                has_waived=bool(fields.get("hasWaived")),
                has_lost_log_end=bool(fields.get("hasLostLogEnd")),
                is_forcing=bool(fields.get("isForcing")),
                has_force_flag=bool(fields.get("hasForceFlag")),
                epoch=Epoch.from_json(fields.get("forcing")),
                has_leader=bool(fields.get("hasLeader", fields["state"] == State.RUNNING)),
                committed=LogEnd(*map(int, fields.get("committed", ()))),
                term_starts=tuple(LogEnd(*map(int, one)) for one in fields.get("termStarts", ())),
                sized_names=None if fields.get("sizedNames") is None else frozenset(map(str, fields["sizedNames"])),
            )
        except (LookupError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError(f"invalid report: {error!r}") from None


@frozen
class Survey:
    """The reports of the other members that responded, and a description of each host that did not."""

    reports: tuple[Report, ...] = ()
    silent: tuple[str, ...] = ()
    #: The reports of members that were configured for another cluster. Their hosts count as silent.
    foreign: tuple[Report, ...] = ()

    def successors_of(self, member: Report) -> list[Report]:
        """Return the reports of the members that have continued from the data of `member` without it."""
        return [report for report in self.reports if report.succeeds(member)]

    def current(self, own: Report) -> list[Report]:
        """Return the reports of the members that have no visible successor. What the others say counts for nothing."""
        return [report for report in self.reports if not own.succeeds(report) and not self.successors_of(report)]

    def peers_of(self, own: Report) -> list[Report]:
        """Return the reports of the other current members of the same cluster that have usable data."""
        others = (one for one in self.current(own) if one.has_usable_data and one.member_id != own.member_id)
        return [one for one in others if one.shares_history(own) and one.member_id not in own.removed]

    def epoch_of(self, own: Report) -> Epoch | None:
        """Return the epoch of `own`. One that joined manually or under an earlier release learns it from a peer."""
        later = (one for one in self.peers_of(own) if first_missed(own.epoch, one.epoch) and one.has_admitted(own))
        return next(later, own).epoch
