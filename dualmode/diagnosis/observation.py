"""The facts from which `checks.py` and `lasting.py` draw their findings. The defaults are a healthy member's."""

from __future__ import annotations

import math

from dualmode.diagnosis.findings import RemedyKind
from dualmode.diagnosis.waits import WaitKind
from dualmode.peer.exit_notice import ExitNotice
from dualmode.peer.failures import FailureKind
from dualmode.runtime.conditions import Condition
from dualmode.runtime.frozen import frozen


@frozen
class ObservedPeer:
    """Another member, as the observing one sees it."""

    name: str
    is_voter: bool = True
    #: False for a member that was added but has never joined.
    has_started: bool = True
    #: Why there is no working connection, or "" if there is one.
    error: str = ""
    error_kind: FailureKind = FailureKind.UNKNOWN
    #: The error with which it has exited, if it has reported one since it was last connected.
    exit_error: str = ""
    #: By how much its clock is ahead of the observing member's, or 0 if the difference is tolerable.
    clock_ahead_seconds: float = 0.0
    #: The shortest of the last few round trips.
    round_trip_seconds: float = 0.0
    #: How often the connection was lost within `lasting.WINDOW_SECONDS`.
    disconnects: int = 0
    #: For an outdated etcd, the release to which it should be upgraded.
    needs_release: str | None = None
    conditions: tuple[Condition, ...] = ()
    #: Its hexadecimal ID and its peer URLs, as a remedy passes them to `ctl member`. The defaults are placeholders.
    member_id: str = "ID"
    peer_urls: tuple[str, ...] = ("URL",)
    may_be_etcd: bool = False


@frozen
class ObservedCertificate:
    """The certificate with which one of a member's files expires."""

    file: str
    remaining_seconds: float
    lifetime_seconds: float = math.inf
    #: The subject, if this is an intermediate CA that the other side may not need.
    optional_issuer: str = ""
    #: A message for each certificate of the file that OpenSSL skips.
    skipped: tuple[str, ...] = ()


@frozen
class ObservedClient:
    """The certificate with which a client is connected."""

    label: str
    remaining_seconds: float
    lifetime_seconds: float = math.inf
    #: The client's name and address, or "" if the caller may not list the users.
    holder: str = ""


@frozen
class Explanation:
    """What an unattended or a waiting member has concluded from its peers' reports, which include log positions."""

    #: Why it waits or has no leader, with the least destructive way out.
    advice: str = ""
    #: The state and log position of each member that it can see.
    logs: str = ""
    #: Describes another cluster at its hosts, with the way out.
    rival: str = ""
    #: Whether it waits because it may have the only copy of acknowledged writes.
    has_lost_writes: bool = False
    #: Its --cluster-size.
    size: int = 0
    #: Whether another member serves clients, which can therefore fail over.
    has_serving_peer: bool = False
    #: What `advice` assumes.
    remedy_kind: RemedyKind = RemedyKind.OTHER
    wait_kind: WaitKind = WaitKind.STARTING
    #: The error for each host that did not respond.
    silent: tuple[str, ...] = ()
    #: The number of members that responded, including this one, or 0 before the first survey.
    reached: int = 0
    #: How often it has replaced damaged data within 24 hours.
    repairs: int = 0


@frozen
class Observation:
    """What one member knows at one moment."""

    name: str
    #: None in a manual cluster.
    unattended: Explanation | None = None
    is_etcd: bool = False
    is_serving: bool = True
    #: Whether its data shows that it has joined, possibly in an earlier run. Until then its member list is partial.
    has_joined: bool = False
    is_voter: bool = True
    #: Whether it runs Raft, knows the members, and has no leader.
    lacks_leader: bool = False
    #: Why a linearizable read has just failed, or "" if it succeeded or was not tried.
    read_error: str = ""
    peers: tuple[ObservedPeer, ...] = ()
    #: The recent exit of a process that is configured for this cluster, but is not in its member list.
    unlisted_exit: ExitNotice | None = None
    #: The type of each active alarm, with the name of its member.
    alarms: tuple[tuple[str, str], ...] = ()
    size_bytes: int = 0
    #: 0 if there is none, or it is unknown.
    quota_bytes: int = 0
    uses_sqlite: bool = False
    #: What writes have added to the store in the last minute, while this member led and nothing compacted.
    minute_growth_bytes: int = 0
    #: Whether the last minute added `lasting.HEAVY_WRITES_BYTES` in any way, as by an import or by catching up.
    has_heavy_writes: bool = False
    #: The number of stored revisions, or 0 if something compacts them regularly.
    uncompacted_revisions: int = 0
    is_disk_full: bool = False
    #: Whether the full disk has no inodes left.
    lacks_inodes: bool = False
    is_disk_hung: bool = False
    #: The number of recent WAL syncs, and of those that took over `checks.SLOW_SYNC_SECONDS`.
    syncs: int = 0
    slow_syncs: int = 0
    certificates: tuple[ObservedCertificate, ...] = ()
    clients: tuple[ObservedClient, ...] = ()
    #: What the member's components have reported.
    conditions: tuple[Condition, ...] = ()
    #: The name and the hexadecimal ID of each learner that should have been promoted by now.
    ready_learners: tuple[tuple[str, str], ...] = ()
    max_learners: int = 1
    heartbeat_seconds: float = 0.1
    #: The elections within `lasting.WINDOW_SECONDS` that were not handovers.
    elections: int = 0
    #: The WAL syncs in that window that took over `lasting.STALLED_SYNC_SECONDS`.
    stalled_syncs: int = 0
    #: The part of the last minute that the event loop spent in slow iterations.
    blocked_share: float = 0.0
    #: For how long proposals have kept failing, and requests have kept being refused for lack of memory.
    failing_writes_seconds: float = 0.0
    memory_refusals_seconds: float = 0.0
    #: The names of the members that were queried, in groups that accept each other's tokens.
    token_groups: tuple[tuple[str, ...], ...] = ()
    #: The used part of each prefix's quota.
    prefix_shares: tuple[float, ...] = ()

    @property
    def voters(self) -> int:
        """The number of voters in the member list."""
        return self.is_voter + sum(peer.is_voter for peer in self.peers)
