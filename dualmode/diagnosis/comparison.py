"""Combine the diagnoses of several members, without I/O.

A member cannot tell a lost peer from a broken network, so its remedy may be too drastic. `ctl` reaches the members at
their client ports, and corrects each finding with what the others report. For example, if m3 is cut off:

    m3 reports  no-leader, and advises forcing a new cluster if the data of m1 and m2 is lost
    m1 reports  member-down for m3, and advises starting it

m1 leads and m3 has responded, so the result says that writes continue, and that the network needs repair.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_address
from itertools import combinations
from typing import Final
from urllib.parse import urlsplit

from dualmode.diagnosis.findings import WAITING, Diagnosis, Finding, RemedyKind
from dualmode.diagnosis.problems import PROBLEMS, by_urgency, finding
from dualmode.runtime.conditions import Problem
from dualmode.urls import is_loopback

_CHECK_NETWORK: Final = (
    "The client ports respond, so it is the traffic to a peer port that is blocked. Check DNS, the firewalls and the "
    "network between the members, and that --listen-peer-urls matches the member list. A log with `rejected "
    "connection` points to the peer certificates or --peer-cert-allowed-cn. If connections are accepted but get no "
    "response, a wrong MTU may be dropping large packets."
)
#: The remedies that assume that a member which the reporting one cannot reach is stopped.
_ASSUMES_STOPPED: Final = (RemedyKind.START_MEMBERS, RemedyKind.REPLACE_CLUSTER)


def combine(diagnoses: Sequence[Diagnosis]) -> tuple[Finding, ...]:
    """Return the findings of several members without repetitions, and those that only a comparison shows."""
    combined: dict[tuple[str, str, str], Finding] = {}
    # The first finding of a kind is kept. Survivors that cannot see each other all name themselves for forcing.
    for diagnosis in sorted(diagnoses, key=lambda one: (one.state != "leader", -one.log_term, -one.log_index)):
        for found in diagnosis.findings:
            if not _is_explained_elsewhere(found, diagnosis, diagnoses):
                found = _with_scope(found, diagnosis, diagnoses)
                found = _with_remedy(found, diagnosis, diagnoses)
                named = _named(found.member, diagnoses)
                member = named.name if named and named.name else found.member
                # Members that withhold their names may wait for different reasons.
                combined.setdefault((found.problem, member, "" if member else found.summary), found)
    findings = list(combined.values())
    pairs = combinations([one for one in diagnoses if one.cluster_id], 2)
    if evidence := " ".join(filter(None, (_separation(*pair) for pair in pairs))):
        remedy = (
            "Check the endpoints. If they should be one cluster, stop the members of the unwanted one, and save its "
            "writes with `dualmode snapshot export` (for etcd, `snapshot save` before you stop it). Then move their "
            "data directories aside, and add them to the other. If they are meant to be separate, run `dualmode ctl "
            "member remove` in a cluster that still lists a member of the other."
        )
        if all(found.problem != "two-clusters" for found in findings):  # A member's own has the better remedy.
            findings.insert(0, finding("two-clusters", "", evidence, remedy))
    return by_urgency([*findings, *_shared_local_urls(diagnoses)])


def _shared_local_urls(diagnoses: Sequence[Diagnosis]) -> Iterator[Finding]:
    """Report members that advertise the same local address. Any other shared address may be a load balancer's."""
    names: dict[tuple[str, ...], dict[str, str]] = {}
    for one in diagnoses:
        if urls := _only_local_urls(one):
            names.setdefault(urls, {})[one.member_id] = one.name
    for urls, sharing in names.items():
        if len(sharing) > 1:
            yield _wrong_client_address(f"{' and '.join(sorted(sharing.values()))} advertise", urls)


def local_url_at(url: str, diagnosis: Diagnosis) -> Finding | None:
    """Return a finding if a member has responded at a network address `url`, but advertises only local ones."""
    if url.startswith("http") and not _is_local(url) and (urls := _only_local_urls(diagnosis)):
        return _wrong_client_address(f"{diagnosis.name} responds at {url}, but advertises", urls)
    return None


def _only_local_urls(diagnosis: Diagnosis) -> tuple[str, ...]:
    urls = next((listed.client_urls for listed in diagnosis.members if listed.id == diagnosis.member_id), ())
    return urls if all(map(_is_local, urls)) else ()


def _wrong_client_address(subject: str, urls: Sequence[str]) -> Finding:
    evidence = (
        f"{subject} {', '.join(urls)}, which leads a client to its own machine. That breaks clients that follow the "
        "member list, such as Patroni."
    )
    remedy = "Set --advertise-client-urls to each member's own address, and restart them one at a time."
    return finding("wrong-client-address", "", evidence, remedy)


def _is_local(url: str) -> bool:
    try:
        host = urlsplit(url).hostname or ""
        return is_loopback(host) or ip_address(host).is_unspecified
    except ValueError:
        return False


def _named(member: str, diagnoses: Sequence[Diagnosis]) -> Diagnosis | None:
    """Return the diagnosis from a member. One that has never joined is known to the others only by its ID."""
    return next((one for one in diagnoses if member and member in (one.name, one.member_id)), None)


def _is_explained_elsewhere(found: Finding, source: Diagnosis, diagnoses: Sequence[Diagnosis]) -> bool:
    """Return whether a finding is about a running member for which another finding has the right remedy."""
    if found.problem == "too-few-members":
        return len(diagnoses) >= source.cluster_size and any(one.state == WAITING for one in diagnoses)
    if found.problem == "member-exited":  # It may have started since, but not yet have reached `source`.
        return _named(found.member, diagnoses) is not None
    member = _named(found.member, diagnoses) if found.problem == "member-down" else None
    if member is None:
        return False
    has_expired = any(one.problem == "certificate-expired" for one in (*source.findings, *member.findings))
    return member.state == WAITING or has_expired


def _is_serving(diagnoses: Sequence[Diagnosis]) -> bool:
    return any(one.state in ("leader", "follower") for one in diagnoses)


def _with_scope(found: Finding, source: Diagnosis, diagnoses: Sequence[Diagnosis]) -> Finding:
    """Return a finding that says whether a failure shows only at `source`, which it cannot tell itself."""
    if found.problem == "member-down" and (member := _named(found.member, diagnoses)):
        seen = f"{member.name} is running, but {source.name} cannot reach it. At {source.name}:"
        return replace(found, evidence=f"{seen} {found.evidence}")
    if found.problem != "no-leader":
        return found
    if _is_serving(diagnoses):
        return replace(found, member=source.name, summary="a member has no leader, but the others serve clients")
    # Members at which TLS fails are running, and connections outlive their certificates.
    if found.remedy_kind is RemedyKind.FIX_TLS and source.cluster_size - len(diagnoses) > source.cluster_size // 2:
        summary = "a member has no leader; the others may still serve clients, so do not restart them"
        return replace(found, member=source.name, summary=summary)
    return replace(found, summary=PROBLEMS["no-leader"][1])


def _with_remedy(found: Finding, source: Diagnosis, diagnoses: Sequence[Diagnosis]) -> Finding:
    """Return a finding of `source`, with a remedy that fits what all members report."""
    is_drastic = found.remedy_kind is RemedyKind.REPLACE_CLUSTER
    assumes_stopped = found.remedy_kind in _ASSUMES_STOPPED
    # With `reached` at 0, the release does not say.
    misses_running = assumes_stopped and 0 < source.reached < len(diagnoses)
    if found.problem == "member-down":
        if not (assumes_stopped and (member := _named(found.member, diagnoses))):
            return found
        reason = f"{member.name} is running, so keep its data."
    elif _is_serving(diagnoses) and (is_drastic or (found.problem == "no-leader" and assumes_stopped)):
        reason = "The other members have a leader, so do not force a new cluster."
    elif is_drastic and _has_running_quorum(diagnoses):
        reason = "A quorum is running with its data, so do not force a new cluster."
    elif misses_running and len(diagnoses) >= source.cluster_size:
        reason = "All members are running, so do not force a new cluster."
    elif misses_running:
        reason = f"{len(diagnoses)} members are running, but {source.name} reaches fewer, so check the network first."
        return replace(found, remedy=f"{reason} {found.remedy}")
    else:
        return found
    misplaced = [one.name for one in diagnoses if any(it.problem == Problem.PEER_ADDRESS for it in one.findings)]
    step = f"Correct the peer URL of {' and '.join(misplaced)}." if misplaced else _CHECK_NETWORK
    return replace(found, remedy=f"{reason} {step}", remedy_kind=RemedyKind.OTHER)


def _has_running_quorum(diagnoses: Sequence[Diagnosis]) -> bool:
    newest = max(diagnoses, key=lambda one: (one.log_term, one.log_index))
    voters = {member.id for member in newest.members if member.is_voter}
    running = {one.member_id for one in diagnoses if all(found.problem != "disk-hung" for found in one.findings)}
    return len(voters & running) > len(voters) // 2


def _separation(one: Diagnosis, other: Diagnosis) -> str:
    """Return the evidence that two members are not in one cluster, or "". Forcing and copying keep a cluster's ID."""
    if one.cluster_id != other.cluster_id:
        return f"{one.name} is in cluster {one.cluster_id}, and {other.name} in {other.cluster_id}."
    if one.member_id == other.member_id and one.run_id != other.run_id:
        return f"{one.name} and {other.name} are two processes with the member ID {one.member_id}."
    # While a member is added or removed, only one of the two lists lacks the other member.
    omissions = _omits(one, other) + _omits(other, one)
    if omissions == 2 or (omissions and one.state == other.state == "leader"):
        return f"{one.name} and {other.name} have different leaders and member lists, as after --force-new-cluster."
    return ""


def _omits(one: Diagnosis, other: Diagnosis) -> bool:
    """Return whether `one` has a current member list, which lacks `other`."""
    listed = {member.id for member in one.members}
    return one.state in ("leader", "follower") and bool(listed) and other.member_id not in listed
