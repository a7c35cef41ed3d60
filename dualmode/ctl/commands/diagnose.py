"""The `diagnose` command, which prints each member's release and the cluster's problems."""

from __future__ import annotations

import json
import textwrap
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.diagnosis.local_listeners import exhausted_descriptors
from dualmode.ctl.diagnosis.proxy_clients import proxy_client_findings
from dualmode.ctl.diagnosis.queries import UNKNOWN_PROGRAM, diagnose_members, usable_credentials
from dualmode.ctl.diagnosis.recent_writes import describe_recent_writes
from dualmode.ctl.errors import CommandError, Exit, bad_arguments, check_count
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.tls.certificate_dates import check_dates
from dualmode.ctl.tls.own_certificates import OwnCertificates
from dualmode.diagnosis.checks import certificate_findings
from dualmode.diagnosis.comparison import compare, is_filling
from dualmode.diagnosis.endpoints import Outcomes
from dualmode.diagnosis.findings import Diagnosis, Finding, causes, urgency
from dualmode.diagnosis.observation import ObservedCertificate
from dualmode.edge.tls import ClientTlsOptions
from dualmode.peer.failures import Failure, FailureKind
from dualmode.runtime.problems import CRITICAL, Problem

_WIDTH: Final = 100
_ADD_VOTER: Final = "Add a voter's advertised client URL to --endpoints."


@concurrent_command
async def diagnose(session: ConcurrentSession, words: tuple[str, ...]) -> int:
    """Print the members and the findings, and return the exit code for the gravest one."""
    check_count(words, 0, "diagnose takes no arguments")
    if session.options.form not in ("simple", "table", "json"):
        raise CommandError(f"{session.options.form} not supported as output format", Exit.BAD_FEATURE)
    if not session.endpoints:
        raise bad_arguments("no endpoint given; set --endpoints")
    session.credentials()  # prompts for the password before any timeout runs
    every_url = await diagnose_members(session)
    outcomes = _once_per_member(every_url)
    diagnoses = [outcome for outcome in outcomes.values() if isinstance(outcome, Diagnosis)]
    inspected = await _inspect_failures(outcomes, session.tls)
    given_urls = set(map(session.url_of, session.endpoints))
    findings = compare(outcomes, inspected, await _recent_writes(outcomes, session), given_urls)
    if not diagnoses:
        findings = tuple(replace(found, severity=CRITICAL) for found in findings)
    findings = causes([*findings, *_expiring_certificates(session), *await proxy_client_findings(session, every_url)])
    status = max(map(urgency, findings), default=0)
    outcomes = _without_second_hand(outcomes)
    members = sorted((_row(*pair) for pair in outcomes.items()), key=lambda row: (not row["name"], row["name"]))
    # A member that has never started has no client URL, and so no endpoint that could be given.
    size = max((sum(bool(listed.client_urls) for listed in one.members) for one in diagnoses), default=0)
    withheld = {url: one for url, one in outcomes.items() if isinstance(one, Diagnosis) and not one.has_details}
    if session.options.form == "json":
        text = json.dumps({"members": members, "findings": [asdict(found) for found in findings]})
    else:
        text = "\n\n".join([_table(members), *_paragraphs(findings)])
        if not status:
            is_partial = (
                not 0 < size <= len(outcomes)
                or bool(withheld)
                or any(member["release"] == UNKNOWN_PROGRAM for member in members)
                or any(found.problem == Problem.ENDPOINT_DOWN for found in findings)
            )
            text += "\n\nNot everything could be checked." if is_partial else "\n\nNo problems found."
    session.write(text.encode() + b"\n")
    if withheld:
        session.warn(_how_to_get_details(withheld, bool(session.options.user)))
    if len(outcomes) < size:
        session.warn(f"Only {len(outcomes)} of {size} members were checked. Give an endpoint for each member.")
    elif not (size or withheld) and any(one.state in ("leader", "follower") for one in diagnoses):
        session.warn("No endpoint lists the members, as with some proxies. To check all, give the members' own URLs.")
    elif not (size or withheld) and any(one.state == "learner" for one in diagnoses):
        session.warn(f"An etcd learner does not list the members. {_ADD_VOTER}")
    return status


async def _inspect_failures(outcomes: Outcomes, tls: ClientTlsOptions) -> dict[str, Finding]:
    """Return the cause for each failed endpoint at which a certificate's dates or the local kernel show it."""
    inspected = {}
    for url, outcome in outcomes.items():
        if not isinstance(outcome, Failure):
            continue
        found = await (check_dates(url, tls) if outcome.kind is FailureKind.TLS else exhausted_descriptors(url))
        if found:
            inspected[url] = found
    return inspected


def _expiring_certificates(session: ConcurrentSession) -> list[Finding]:
    """Report this command's certificates that expire soon. `check_dates` names those that have caused a failure."""
    own = [
        ObservedCertificate(
            file, one.not_after.timestamp() - time.time(), one.lifetime_seconds, one.optional_issuer, one.skipped
        )
        for file, one in OwnCertificates(session).monitor.validities().items()
    ]
    return list(certificate_findings([one for one in own if one.remaining_seconds > 0]))


async def _recent_writes(outcomes: Outcomes, session: ConcurrentSession) -> str:
    """Describe what is filling the store, if a member reports that it is filling up."""
    for url, one in outcomes.items():
        if isinstance(one, Diagnosis) and one.state in ("leader", "follower") and any(map(is_filling, one.findings)):
            return await describe_recent_writes(session, url)
    return ""


def _how_to_get_details(withheld: Mapping[str, Diagnosis], has_user: bool) -> str:
    usable = sorted({flags for url, one in withheld.items() for flags in usable_credentials(url, one)})
    how = f"Pass a user's {', or '.join(usable)}." if usable else "Their logs have them."
    if has_user and "--user" in usable:
        how = f"No login was possible there, as at a learner. {_ADD_VOTER}"
    return f"Some members withheld the details and the member list. {how}"


def _once_per_member(outcomes: Outcomes) -> dict[str, Diagnosis | Failure]:
    """Keep only the first URL of a member that responded at several, preferring one that lists the members."""
    first: dict[object, str] = {}
    for url, one in sorted(outcomes.items(), key=lambda pair: not (isinstance(pair[1], Diagnosis) and pair[1].members)):
        key = (
            (one.cluster_id, one.member_id, one.run_id)
            if isinstance(one, Diagnosis) and (one.member_id or one.run_id)
            else url
        )
        first.setdefault(key, url)
    return {url: one for url, one in outcomes.items() if url in first.values()}


def _without_second_hand(outcomes: Outcomes) -> dict[str, Diagnosis | Failure]:
    """Drop what etcd's API has shown of a member that has also sent its own diagnosis, which has a run ID."""
    own = {(one.cluster_id, one.member_id) for one in outcomes.values() if isinstance(one, Diagnosis) and one.run_id}
    return {
        url: one
        for url, one in outcomes.items()
        if isinstance(one, Failure) or one.run_id or not one.member_id or (one.cluster_id, one.member_id) not in own
    }


def _row(url: str, outcome: Diagnosis | Failure) -> dict[str, Any]:
    diagnosis, error = (Diagnosis("", "unreachable"), outcome.text) if isinstance(outcome, Failure) else (outcome, "")
    shown = ("name", "member_id", "release", "state", "log_term", "log_index")
    return {"endpoint": url, **{name: getattr(diagnosis, name) for name in shown}, "error": error}


def _table(members: Sequence[Mapping[str, Any]]) -> str:
    columns = ("name", "endpoint", "release", "state", "log_term", "log_index")
    rows = [[name.upper().replace("_", " ") for name in columns]]
    rows += [[str(member[name] or "-") for name in columns] for member in members]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def _paragraphs(findings: Sequence[Finding]) -> list[str]:
    """Return the findings as text. Those that differ only in their member and evidence share a paragraph."""
    evidence: dict[Finding, list[str]] = {}
    for found in findings:
        evidence.setdefault(replace(found, member="", evidence=""), []).append(found.evidence)
    return [_paragraph(replace(one, evidence=" ".join(sorted(texts)).strip())) for one, texts in evidence.items()]


def _paragraph(found: Finding) -> str:
    wrapper = textwrap.TextWrapper(_WIDTH, subsequent_indent=" " * 12, break_long_words=False, break_on_hyphens=False)
    return "\n".join(map(wrapper.fill, found.lines()))


DIAGNOSE: Final = Command(
    "diagnose",
    diagnose,
    help="""Print each member's release, and the cluster's problems with their remedies.

It queries the endpoints and all members that they list, and changes nothing. The exit status is 2 if a problem is \
critical or no member responds, 1 with warnings, and otherwise 0. Notes need no action, and do not count. -w json \
prints the same for scripts. `dualmode help PROBLEM` prints a problem's recovery page.""",
)
