"""The catalogue of problems that a diagnosis can name. docs/diagnosis.md lists the same ones."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.diagnosis.findings import CRITICAL, WAITING, WARNING, Finding, RemedyKind
from dualmode.runtime.conditions import Problem

#: The severity, the summary and the recovery page of each problem. Any caller may see these.
PROBLEMS: Final[dict[str, tuple[str, str, str]]] = {
    "waiting": (CRITICAL, WAITING, "member-waiting"),
    "lost-writes": (CRITICAL, "a member may have writes that the cluster lacks", "lost-writes"),
    "no-leader": (CRITICAL, "no leader: writes and linearizable reads are blocked", "no-leader"),
    "reads-fail": (CRITICAL, "linearizable reads fail", "slow"),
    "corrupt": (CRITICAL, "writes are refused because a member's data differs", "corruption"),
    "quota-exceeded": (CRITICAL, "writes are refused because the quota was exceeded", "quota"),
    "disk-full": (CRITICAL, "a member's disk is nearly full", "disk-full"),
    "disk-hung": (CRITICAL, "a disk has stopped responding", "slow"),
    "certificate-expired": (CRITICAL, "a certificate has expired", "certificates"),
    "two-clusters": (CRITICAL, "the members belong to different clusters", "member-waiting"),
    Problem.DESCRIPTORS: (CRITICAL, "a member has run out of file descriptors", "connections"),
    Problem.CONNECTION_LIMIT: (CRITICAL, "a member refuses connections because of a limit", "connections"),
    "member-down": (WARNING, "a member is not connected", "member-down"),
    "member-exited": (WARNING, "a member has exited with an error", "member-down"),
    "member-unstable": (WARNING, "a member keeps disconnecting", "member-down"),
    "too-few-members": (WARNING, "the cluster has fewer members than --cluster-size", "member-down"),
    "endpoint-down": (WARNING, "an endpoint cannot be queried", "member-down"),
    Problem.SNAPSHOTS: (WARNING, "a member cannot catch up, because snapshots fail", "member-down"),
    "learner-not-promoted": (WARNING, "a learner has caught up, but has not been promoted", "membership"),
    Problem.PEER_ADDRESS: (WARNING, "a member is not at its registered peer URL", "membership"),
    Problem.OTHER_CLUSTER: (WARNING, "a member of another cluster keeps calling", "membership"),
    "wrong-client-address": (WARNING, "a member advertises only a local address", "membership"),
    "etcd-outdated": (WARNING, "an etcd member lacks security fixes", "membership"),
    Problem.DISCOVERY: (WARNING, "the discovery service cannot be used", "membership"),
    "quota-nearly-full": (WARNING, "the store is close to its quota", "quota"),
    "store-growing-fast": (WARNING, "heavy writes are filling the store", "quota"),
    "no-compaction": (WARNING, "the history is not being compacted", "quota"),
    "prefix-nearly-full": (WARNING, "a prefix is close to its quota", "connections"),
    Problem.CONNECTION_LEAK: (WARNING, "a client seems to leak connections", "connections"),
    Problem.LIMIT_REACHED: (WARNING, "requests keep exceeding a client limit", "connections"),
    Problem.REJECTED_CALLS: (WARNING, "a client's requests keep being rejected", "connections"),
    Problem.LOGINS: (WARNING, "logins keep failing", "connections"),
    "memory-short": (WARNING, "requests are refused for lack of memory", "connections"),
    Problem.MEMORY_LIMIT: (WARNING, "a memory limit is below the supported minimum", "connections"),
    "slow-disk": (WARNING, "a disk is slow", "slow"),
    "slow-network": (WARNING, "the network between two members is slow", "slow"),
    Problem.PACKETS_LOST: (WARNING, "large packets between two members seem to be lost", "slow"),
    "overloaded": (WARNING, "a member is overloaded", "slow"),
    Problem.LARGE_READS: (WARNING, "a client keeps making large, slow reads", "slow"),
    Problem.WATCH_LEAK: (WARNING, "a client seems to leak watches", "slow"),
    Problem.FREQUENT_LOGINS: (WARNING, "clients keep logging in instead of reusing a token", "slow"),
    "frequent-elections": (WARNING, "the leader keeps changing", "slow"),
    "writes-fail": (WARNING, "some writes keep failing", "slow"),
    "certificate-expiring": (WARNING, "a certificate expires soon", "certificates"),
    Problem.CERTIFICATE_NOT_LOADED: (WARNING, "new TLS files cannot be loaded", "certificates"),
    Problem.TLS_REJECTIONS: (WARNING, "TLS handshakes keep failing", "certificates"),
    "repeated-repairs": (WARNING, "a member's data keeps getting damaged", "corruption"),
    Problem.STORE_UNREADABLE: (WARNING, "a member cannot read all of its store", "corruption"),
    Problem.AUTH_DIFFERS: (WARNING, "a member's users and roles differ from the others'", "corruption"),
    "clock-skew": (WARNING, "the members' clocks differ", "settings"),
    Problem.INEFFECTIVE_OPTION: (WARNING, "an option has no effect", "settings"),
    Problem.AUTH_DISABLED: (WARNING, "a root password is set, but authentication is disabled", "settings"),
    Problem.AUDIT_LOG: (WARNING, "audit records are being lost", "settings"),
    Problem.BUG: (WARNING, "a bug in dualmode makes calls fail", "settings"),
}


def finding(problem: str, member: str, evidence: str, remedy: str, kind: RemedyKind = RemedyKind.OTHER) -> Finding:
    """Return a finding for a key of `PROBLEMS`."""
    severity, summary, page = PROBLEMS[problem]
    if kind is RemedyKind.FIX_TLS:
        page = "certificates"
    return Finding(str(problem), severity, summary, f"docs/recover/{page}.md", member, evidence, remedy, kind)


def by_urgency(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Return the critical findings first, and otherwise keep their order."""
    return tuple(sorted(findings, key=lambda found: found.severity != CRITICAL))


def sentences(*parts: str) -> str:
    """Join the parts that are not empty, each with a full stop."""
    return " ".join(f"{part.rstrip('.')}." for part in parts if part)
