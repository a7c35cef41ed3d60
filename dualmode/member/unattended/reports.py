"""The reports that members give each other about their data, on which all unattended decisions are based."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from dualmode.peer.member import Member
from dualmode.runtime.frozen import frozen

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


class Phase(StrEnum):
    """How far a member has got in forming or ending a pair. `pairing.py` has the rules."""

    OFFERED = "offered"
    CONFIRMED = "confirmed"
    WITHDRAWN = "withdrawn"


@frozen
class Pair:
    """A member's promise to its partner to ignore the absent third voter, made at `term` and `last_index`."""

    phase: Phase
    partner_id: int
    absent_id: int
    term: int
    last_index: int

    def to_json(self) -> list[Any]:
        """Return the form in which the pair is sent and saved."""
        return [self.phase, self.partner_id, self.absent_id, self.term, self.last_index]

    @classmethod
    def from_json(cls, fields: Any) -> Pair | None:
        """Create a pair from the result of `to_json`, unless `fields` is None."""
        return None if fields is None else cls(Phase(fields[0]), *map(int, fields[1:5]))


@frozen
class Forcing:
    """The members that --force-new-cluster removed, and the longest of the other logs that it knowingly replaced.

    The forced member and all that join it hold this record, so it also tells their history from the old cluster's.
    """

    removed: frozenset[int]
    log_end: LogEnd
    #: The record of the previous time that this cluster was forced.
    earlier: Forcing | None = None
    #: A random value, because the same copy of a volume can be forced twice.
    id: str = ""
    #: The forced member. An earlier build drops this field when it saves the record.
    member_id: int | None = field(default=None, compare=False)

    @property
    def history(self) -> list[Forcing]:
        """The records of all times that this cluster was forced, oldest first."""
        return [*self.earlier.history, self] if self.earlier else [self]

    def to_json(self) -> list[Any]:
        """Return the form in which the record is sent and saved."""
        earlier = self.earlier and self.earlier.to_json()
        return [sorted(self.removed), list(self.log_end), earlier, self.id, self.member_id]

    @classmethod
    def from_json(cls, fields: Any) -> Forcing | None:
        """Create a record from the result of `to_json`, unless `fields` is None."""
        if fields is None:
            return None
        removed, log_end, earlier, forcing_id, member_id = [*fields, None, None, None][:5]  # Older ones are shorter.
        return cls(
            frozenset(map(int, removed)),
            LogEnd(*map(int, log_end)),
            cls.from_json(earlier),
            forcing_id or "",
            None if member_id is None else int(member_id),
        )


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
    #: The members that are not connected to it and did not respond to its last survey.
    absent: frozenset[int] = frozenset()
    pair: Pair | None = None
    #: Whether the operator has ended its wait for absent members, and there has been no leader since.
    has_waived: bool = False
    #: Whether it is DAMAGED only in that the end of its log is missing.
    has_lost_log_end: bool = False
    #: Whether it is about to force a new cluster.
    is_forcing: bool = False
    #: Whether it was started with --force-new-cluster, which a restart with the same options would ignore.
    has_force_flag: bool = False
    #: Set if the cluster was forced, on this member or on one that it has joined.
    forcing: Forcing | None = None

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
        if _missed_forcings(self, other) and _missed_forcings(other, self):
            return False
        both = {self.member_id, other.member_id} & self.data_dirs.keys() & other.data_dirs.keys()
        return self.cluster_id == other.cluster_id and all(self.data_dirs[one] == other.data_dirs[one] for one in both)

    def lists(self, member_id: int) -> bool:
        """Return whether this member's list of members has `member_id`."""
        return any(member.id == member_id for member in self.members)

    def knows(self, member_id: int) -> bool:
        """Return whether `member_id` is among the current or the removed members."""
        return self.lists(member_id) or member_id in self.removed

    def has_left_behind(self, other: Report) -> bool:
        """Return whether this member's cluster has continued without `other`, by a removal or by forcing."""
        if other.member_id in self.removed or _joined_old_cluster(other, self):
            return True
        return any(_is_unforced_copy(other, self, one) for one in _missed_forcings(other, self))

    def accepted_from(self, other: Report) -> LogEnd | None:
        """Return `log_end` of the forcing that left `other` behind, or None if none did."""
        missed = _missed_forcings(other, self)
        if not _joined_old_cluster(other, self):
            missed = [one for one in missed if other.member_id in one.removed or _is_unforced_copy(other, self, one)]
        return missed[0].log_end if missed else None

    def finished_forcing(self) -> Forcing | None:
        """Return `forcing` without the records of starts that ended before they had removed the other members.

        The member list must include the committed entries.
        """
        forcing = self.forcing
        while forcing and self.lists(self.member_id) and any(map(self.lists, forcing.removed)):
            forcing = forcing.earlier
        return forcing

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
            "absent": sorted(self.absent),
            "pair": self.pair and self.pair.to_json(),
            "hasWaived": self.has_waived,
            "hasLostLogEnd": self.has_lost_log_end,
            "isForcing": self.is_forcing,
            "hasForceFlag": self.has_force_flag,
            "forcing": self.forcing and self.forcing.to_json(),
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
                absent=frozenset(map(int, fields.get("absent", ()))),
                pair=Pair.from_json(fields.get("pair")),
                has_waived=bool(fields.get("hasWaived")),
                has_lost_log_end=bool(fields.get("hasLostLogEnd")),
                is_forcing=bool(fields.get("isForcing")),
                has_force_flag=bool(fields.get("hasForceFlag")),
                forcing=Forcing.from_json(fields.get("forcing")),
            )
        except (LookupError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError(f"invalid report: {error!r}") from None


def _missed_forcings(member: Report, forced: Report) -> list[Forcing]:
    """Return the records of `forced` that `member` lacks, oldest first."""
    held = member.forcing.history if member.forcing else []
    return [one for one in forced.forcing.history if one not in held] if forced.forcing else []


def _is_unforced_copy(member: Report, forced: Report, missed: Forcing) -> bool:
    """Return whether `member`, which lacks the record `missed`, is another copy of the data that was forced then."""
    # A learner that does not list itself yet has the record, but does not know who was added.
    if member.member_id != missed.member_id or not forced.lists(forced.member_id):
        return False
    # The forced copy may have lost its record, but it knows the first member that it admitted.
    known_ids = {forced.member_id, *forced.removed, *(one.id for one in forced.members)}
    return not any(map(member.knows, known_ids - missed.removed - {member.member_id}))


def _joined_old_cluster(member: Report, forced: Report) -> bool:
    """Return whether `member` joined the old cluster after the state, lagging or copied, that was then forced."""
    # A member that lists itself has applied its own addition, so it is not a learner that is still catching up.
    if not _missed_forcings(member, forced) or not member.lists(member.member_id) or forced.knows(member.member_id):
        return False
    if member.size and forced.voter_ids == [forced.member_id]:
        return True  # Only the sole voter could have admitted it, and an unattended member would have its record.
    # It may have joined while `forced` was away, and lost its record. Along one log, no ID is ever forgotten.
    knows_all = all(member.knows(one.id) for one in forced.members) and forced.removed <= member.removed
    return not (knows_all and member.applied_index > forced.applied_index)


@frozen
class Survey:
    """The reports of the other members that responded, and a description of each host that did not."""

    reports: tuple[Report, ...] = ()
    silent: tuple[str, ...] = ()
    #: The reports of members that were configured for another cluster. Their hosts count as silent.
    foreign: tuple[Report, ...] = ()

    def peers_of(self, own: Report) -> list[Report]:
        """Return the reports of the members with usable data of the same cluster.

        Those that it has left behind do not count: after --force-new-cluster their history is no longer the cluster's.
        """
        others = (report for report in self.reports if report.has_usable_data and report.member_id != own.member_id)
        return [report for report in others if report.shares_history(own) and not own.has_left_behind(report)]
