"""The catalogue of problems. It imports nothing, so that a component of any layer can report one.

A problem is critical or a warning only if the operator must act. A guess about clients' habits, or a harmless setting,
is a note. After a change, run `make generate` to update the manual's table.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

#: Requests fail now.
CRITICAL: Final = "critical"
#: Requests may fail later, or safety is weakened.
WARNING: Final = "warning"
#: A healthy cluster can cause it too, so it is displayed, but fails nothing.
NOTE: Final = "note"


class Problem(StrEnum):
    """A problem that a diagnosis can name. Its value is the released identifier. Any caller may see its fields."""

    #: The highest severity of its findings. One whose evidence is harmless is a note.
    severity: str
    #: The name of its page in docs/recover.
    page: str
    summary: str
    #: When it is reported, for `dualmode help problems`.
    trigger: str
    #: The problems that it causes at the same member, which are therefore not reported beside it. None is graver.
    explains: tuple[str, ...]

    def __new__(
        cls, identifier: str, severity: str, page: str, summary: str, trigger: str, explains: tuple[str, ...] = ()
    ) -> Problem:
        problem = str.__new__(cls, identifier)
        problem._value_ = identifier
        problem.severity, problem.page, problem.summary = severity, page, summary
        problem.trigger, problem.explains = trigger, explains
        return problem

    # fmt: off
    WAITING = (
        "waiting", CRITICAL, "member-waiting", "waiting to start",
        "A member does not serve clients yet",
    )
    AWAITING_RESTORE = (
        "awaiting-restore", CRITICAL, "restoring", "the cluster is empty, and waits for `dualmode restore`",
        "`--await-restore` is set, and no key has been written",
        ("reads-fail", "requests-rejected"),
    )
    LOST_WRITES = (
        "lost-writes", CRITICAL, "lost-writes", "a member may have writes that the cluster lacks",
        "A waiting member may have the only copy of some writes",
    )
    NO_LEADER = (
        "no-leader", CRITICAL, "no-leader", "no leader: writes and linearizable reads are blocked",
        "A member has no leader",
        ("endpoint-down",),
    )
    READS_FAIL = (
        "reads-fail", CRITICAL, "slow", "linearizable reads fail",
        "A linearizable read fails or takes over 1.5 s",
    )
    CORRUPT = (
        "corrupt", CRITICAL, "corruption", "writes are refused because a member's data differs",
        "The `CORRUPT` alarm is active",
    )
    QUOTA_EXCEEDED = (
        "quota-exceeded", CRITICAL, "quota", "writes are refused because the quota was exceeded",
        "The `NOSPACE` alarm is active",
        ("quota-nearly-full", "store-growing-fast"),
    )
    DISK_FULL = (
        "disk-full", CRITICAL, "disk-full", "a member's disk is nearly full",
        "A member's disk is nearly full",
        ("disk-hung", "slow-disk", "reads-fail", "writes-fail", "snapshots-failing"),
    )
    DISK_HUNG = (
        "disk-hung", CRITICAL, "slow", "a disk has stopped responding",
        "A sync has taken 2.5 election timeouts so far",
        ("slow-disk", "writes-fail"),
    )
    CERTIFICATE_EXPIRED = (
        "certificate-expired", CRITICAL, "certificates", "a certificate has expired",
        "A member's certificate or CA has expired, or that of `ctl`",
        ("connections-rejected",),
    )
    TWO_CLUSTERS = (
        "two-clusters", CRITICAL, "member-waiting", "the members belong to different clusters",
        "The endpoints or hosts belong to different clusters, including forced or copied ones",
    )
    DESCRIPTORS = (
        "descriptors-exhausted", CRITICAL, "connections", "a member has run out of file descriptors",
        "The open file limit keeps a member from accepting connections",
        ("endpoint-down",),
    )
    CONNECTION_LIMIT = (
        "connection-limit", CRITICAL, "connections", "a member refuses connections because of a limit",
        "A connection limit has refused a client",
        ("endpoint-down",),
    )
    MEMBER_DOWN = (
        "member-down", WARNING, "member-down", "a member is not connected",
        "A member cannot reach another",
        ("endpoint-down",),
    )
    MEMBER_EXITED = (
        "member-exited", WARNING, "member-down", "a member has exited with an error",
        "A member has reported its last error, and has not connected since. A note if it is not in the member list",
        ("member-down", "member-unstable", "endpoint-down"),
    )
    MEMBER_UNSTABLE = (
        "member-unstable", WARNING, "member-down", "a member keeps disconnecting",
        "A member has lost its connection to another 5 times in 10 minutes",
    )
    TOO_FEW_MEMBERS = (
        "too-few-members", WARNING, "member-down", "the cluster has fewer members than --cluster-size",
        "An unattended cluster has fewer members than `--cluster-size`",
    )
    ENDPOINT_DOWN = (
        "endpoint-down", WARNING, "member-down", "an endpoint cannot be queried",
        "`ctl` cannot query an endpoint. Critical if all fail. A note for listed URLs, if no advertised URL responds",
    )
    SNAPSHOTS = (
        "snapshots-failing", WARNING, "member-down", "a member cannot catch up, because snapshots fail",
        "Creating or sending a snapshot has kept failing for 10 s",
    )
    LEARNER_NOT_PROMOTED = (
        "learner-not-promoted", WARNING, "membership", "a learner has caught up, but has not been promoted",
        "A learner caught up 20 s ago, and the voters are even in number. Otherwise a note, if `--max-learners` is "
        "reached",
    )
    PEER_ADDRESS = (
        "wrong-peer-address", WARNING, "membership", "a member is not at its registered peer URL",
        "No peer connects to a member, which listens or advertises elsewhere than its registered URL",
        ("member-down",),
    )
    OTHER_CLUSTER = (
        "other-cluster-calls", WARNING, "membership", "a member of another cluster keeps calling",
        "A peer port has kept rejecting requests with `cluster ID mismatch` for 20 s",
    )
    ETCD_OUTDATED = (
        "etcd-outdated", WARNING, "membership", "an etcd member lacks security fixes",
        "A peer runs an etcd below the minimum patch version",
    )
    DISCOVERY = (
        "discovery-failing", WARNING, "membership", "the discovery service cannot be used",
        "A new member cannot query `--discovery-endpoints`",
    )
    STORE_TOO_LARGE = (
        "store-too-large", WARNING, "quota", "the store is larger than its engine supports",
        "A store on SQLite exceeds 1 GB",
    )
    QUOTA_NEARLY_FULL = (
        "quota-nearly-full", WARNING, "quota", "the store is close to its quota",
        "The store uses 80% of its quota",
    )
    PREFIX_NEARLY_FULL = (
        "prefix-nearly-full", WARNING, "connections", "a prefix is close to its quota",
        "A prefix uses over 90% of its quota",
    )
    MEMORY_SHORT = (
        "memory-short", WARNING, "connections", "requests are refused for lack of memory",
        "Requests have kept being refused for lack of memory for 90 s",
    )
    MEMORY_LIMIT = (
        "memory-limit-low", WARNING, "connections", "a memory limit is below the supported minimum",
        "A member's memory limit is below 256 MiB",
    )
    SLOW_DISK = (
        "slow-disk", WARNING, "slow", "a disk is slow",
        "1% of the last minute's syncs, and at least 5, took over 128 ms; a note during heavy writes. Or a sync took "
        "2 s amid frequent elections",
    )
    SLOW_NETWORK = (
        "slow-network", WARNING, "slow", "the network between two members is slow",
        "4 round trips in a row took over twice `--heartbeat-interval`. A note from one interval",
    )
    PACKETS_LOST = (
        "large-packets-lost", WARNING, "slow", "packets between two members seem to be lost",
        "One stream from a peer has kept timing out for 10 s while the other works, as with random loss or a wrong MTU",
    )
    OVERLOADED = (
        "overloaded", WARNING, "slow", "a member is overloaded",
        "Event-loop iterations of over 100 ms took 30% of the last minute. A note during heavy writes",
    )
    FREQUENT_ELECTIONS = (
        "frequent-elections", WARNING, "slow", "the leader keeps changing",
        "There were 4 elections in 10 minutes, and at least one per voter, apart from handovers",
    )
    UNCONFIRMED_DATA = (
        "unconfirmed-data", CRITICAL, "corruption", "a member may have applied etcd's log differently",
        "Beside etcd, the members' users or keys differ, or a new member cannot compare them. A note if a serving "
        "member cannot compare them",
    )
    WRITES_FAIL = (
        "writes-fail", WARNING, "slow", "some writes keep failing",
        "Proposals have kept failing for 90 s",
    )
    CERTIFICATE_EXPIRING = (
        "certificate-expiring", WARNING, "certificates", "a certificate expires soon",
        "A member's certificate or CA, or a connected client's certificate, expires within 14 days, and is in the last "
        "fifth of its lifetime",
    )
    CERTIFICATE_NOT_LOADED = (
        "certificate-not-loaded", WARNING, "certificates", "new TLS files cannot be loaded",
        "TLS files have changed, but the member still uses the previous ones",
    )
    REPEATED_REPAIRS = (
        "repeated-repairs", WARNING, "corruption", "a member's data keeps getting damaged",
        "An unattended member has replaced damaged data twice in 24 hours",
    )
    STORE_UNREADABLE = (
        "store-unreadable", WARNING, "corruption", "a member cannot read all of its store",
        "The last scrub failed",
    )
    AUTH_DIFFERS = (
        "auth-differs", WARNING, "corruption", "a member's users and roles differ from the others'",
        "The corruption check found another auth revision, while authentication is disabled. Or the members reject "
        "each other's tokens",
    )
    CLOCK_SKEW = (
        "clock-skew", WARNING, "settings", "the members' clocks differ",
        "Two members' clocks differ by over 1 s",
    )
    INEFFECTIVE_OPTION = (
        "option-ignored", WARNING, "settings", "an option has no effect",
        "An option on TLS, access, the data or the members has no effect. A note for any other option",
    )
    AUTH_DISABLED = (
        "auth-disabled", WARNING, "settings", "a root password is set, but authentication is disabled",
        "A container has `ETCD_ROOT_PASSWORD`, but authentication is disabled",
    )
    AUDIT_LOG = (
        "audit-log-failing", WARNING, "settings", "audit records are being lost",
        "Audit records were dropped",
    )
    BUG = (
        "internal-error", WARNING, "settings", "a bug in dualmode makes calls fail",
        "Unexpected exceptions have kept occurring for 10 s",
    )
    REPLACED_STATE = (
        "replaced-state", WARNING, "restoring", "a member keeps its data from before a restore",
        "A member keeps its store from before a restore. A note unless its disk is nearly full",
    )
    WRONG_CLIENT_ADDRESS = (
        "wrong-client-address", NOTE, "membership", "a member advertises only a local address",
        "A member advertises only a local address, although `ctl` reaches it at another, or members share it",
    )
    STORE_GROWING_FAST = (
        "store-growing-fast", NOTE, "quota", "heavy writes are filling the store",
        "The last minute's writes, if 50 MB or more, would fill the quota in 30 minutes. Not within 10 minutes of a "
        "compaction",
    )
    NO_COMPACTION = (
        "no-compaction", NOTE, "quota", "the history is not being compacted",
        "Nothing compacts, and there are 100,000 revisions, 1,000 in a half-full store, or 100 in one that is 80% "
        "full",
    )
    CONNECTION_LEAK = (
        "connections-leaking", NOTE, "connections", "a client seems to leak connections",
        "One address holds 500 connections or more, and their number keeps growing",
    )
    LIMIT_REACHED = (
        "limit-reached", NOTE, "connections", "requests keep exceeding a client limit",
        "A rate, range or prefix limit has kept refusing requests for 60 s",
    )
    REJECTED_CALLS = (
        "requests-rejected", NOTE, "connections", "a client's requests keep being rejected",
        "Calls have kept failing for 10 s, as for their size, permissions, token, lease, revision or API",
    )
    LOGINS = (
        "logins-failing", NOTE, "connections", "logins keep failing",
        "Logins have kept failing for 20 s",
    )
    LARGE_READS = (
        "large-reads-slow", NOTE, "slow", "a client keeps making large, slow reads",
        "Large responses have kept taking over 1 s for 20 s, and 10 times",
    )
    WATCH_LEAK = (
        "watches-leaking", NOTE, "slow", "a client seems to leak watches",
        "One address holds 10,000 watches or more, and their number keeps growing. Or one stream keeps creating the "
        "same watches",
    )
    FREQUENT_LOGINS = (
        "frequent-logins", NOTE, "slow", "clients keep logging in instead of reusing a token",
        "Clients keep logging in instead of reusing a token: 20 times in 30 s, and not in one burst",
    )
    CERTIFICATE_SKIPPED = (
        "certificate-skipped", NOTE, "certificates", "a certificate in a file is not loaded",
        "OpenSSL skips a block of a PEM file, for example because it is indented",
    )
    TLS_REJECTIONS = (
        "connections-rejected", NOTE, "certificates", "TLS handshakes keep failing",
        "A member has kept rejecting TLS handshakes for 10 s",
    )
    # fmt: on


#: The problems by identifier. A later release may report others.
PROBLEMS: Final[dict[str, Problem]] = {problem.value: problem for problem in Problem}
