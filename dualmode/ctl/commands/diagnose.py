"""The `diagnose` command, which prints each member's release and the cluster's problems."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

from dualmode import errors
from dualmode.client.status import CONNECTION_REFUSED
from dualmode.ctl.certificate_dates import check_dates
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.diagnosing import diagnose_members, usable_credentials
from dualmode.ctl.errors import CommandError, Exit, bad_arguments, check_count
from dualmode.ctl.local_listeners import exhausted_descriptors
from dualmode.ctl.recent_writes import describe_recent_writes
from dualmode.diagnosis.checks import TLS_REMEDY
from dualmode.diagnosis.comparison import combine, local_url_at
from dualmode.diagnosis.findings import CRITICAL, WAITING, Diagnosis, Finding, RemedyKind
from dualmode.diagnosis.problems import by_urgency, finding
from dualmode.edge.tls import ClientTlsOptions
from dualmode.peer.failures import Failure, FailureKind
from dualmode.runtime.conditions import Problem

#: The exit codes, which are those of monitoring plugins.
_HEALTHY, _WARNINGS, _CRITICAL = 0, 1, 2
_WIDTH: Final = 100
_FILLING: Final = ("quota-exceeded", "quota-nearly-full", "store-growing-fast")
#: The remedies for endpoints, by whether their members are known to run, and whether the connections were refused.
_REACHING: Final = {
    (True, True): "The member is running, but does not listen at the address that it advertises. Make its "
    "--listen-client-urls and --advertise-client-urls agree, and check that no firewall rejects that port.",
    (True, False): "The member is running and its peers reach it, so its client port is blocked from this machine. "
    "Open it in the firewall, or correct --advertise-client-urls if that address is wrong.",
    (False, True): "Nothing listens there. If the member has exited, the last line of its log has the cause "
    "(`journalctl -u dualmode`, `kubectl logs --previous`). If it is running, its --listen-client-urls lack that "
    "address; the default is only localhost.",
    (False, False): "Check that the member is running, that no firewall blocks the port, and that this command's "
    "address, TLS flags and --user are right. If so, it may be out of connections or file descriptors: run this "
    "command on its machine, pass its metrics URL as the endpoint, or read its log.",
}


@concurrent_command
async def diagnose(session: ConcurrentSession, words: tuple[str, ...]) -> int:
    """Print the members and the findings, and return the exit code for the gravest one."""
    check_count(words, 0, "diagnose takes no arguments")
    if session.options.form not in ("simple", "table", "json"):
        raise CommandError(f"{session.options.form} not supported as output format", Exit.BAD_FEATURE)
    if not session.endpoints:
        raise bad_arguments("no endpoint given; set --endpoints")
    session.credentials()  # prompts for the password before any timeout runs
    outcomes = _once_per_member(await diagnose_members(session))
    diagnoses = [outcome for outcome in outcomes.values() if isinstance(outcome, Diagnosis)]
    findings = by_urgency(await _findings(outcomes, session.tls))
    findings = await _with_recent_writes(findings, outcomes, session)
    members = sorted((_row(*pair) for pair in outcomes.items()), key=lambda row: (not row["name"], row["name"]))
    if session.options.form == "json":
        text = json.dumps({"members": members, "findings": [asdict(found) for found in findings]})
    else:
        text = "\n\n".join([_table(members), *(_paragraphs(findings) or ["No problems found."])])
    session.write(text.encode() + b"\n")
    if withheld := {url: one for url, one in outcomes.items() if isinstance(one, Diagnosis) and not one.has_details}:
        session.warn(_how_to_get_details(withheld))
    # A member that has never started has no client URL, and so no endpoint that could be given.
    size = max((sum(bool(listed.client_urls) for listed in one.members) for one in diagnoses), default=0)
    if len(outcomes) < size:
        session.warn(f"Only {len(outcomes)} of {size} members were checked. Give an endpoint for each member.")
    if not diagnoses or any(found.severity == CRITICAL for found in findings):
        return _CRITICAL
    return _WARNINGS if findings else _HEALTHY


async def _findings(outcomes: Mapping[str, Diagnosis | Failure], tls: ClientTlsOptions) -> list[Finding]:
    """Return the members' findings, and those that this command's own connections add."""
    diagnoses = {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, Diagnosis)}
    failures = {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, Failure)}
    findings = list(combine(list(diagnoses.values())))
    # A member whose TLS handshake fails is running, even if its peers have seen only a closed connection.
    tls_failures = {url: one for url, one in failures.items() if one.kind is FailureKind.TLS}
    names = {it.name for one in diagnoses.values() for it in one.members if tls_failures.keys() & it.client_urls}
    for place, down in enumerate(findings):
        if down.problem == "member-down" and down.member in names and down.remedy_kind is RemedyKind.START_MEMBERS:
            findings[place] = finding(down.problem, down.member, down.evidence, TLS_REMEDY, RemedyKind.FIX_TLS)

    def has(*problems: str) -> bool:
        return any(found.problem in problems for found in findings)

    if not has(Problem.DESCRIPTORS):
        findings[:0] = [found for url in failures if (found := await exhausted_descriptors(url))]
    if not has("wrong-client-address"):
        findings += [found for url, one in diagnoses.items() if (found := local_url_at(url, one))]
    if has("member-down", "no-leader", Problem.DESCRIPTORS, Problem.CONNECTION_LIMIT):
        # These explain a failed connection, but not a rejected certificate.
        failures = tls_failures
    dated = {url: found for url in tls_failures if (found := await check_dates(url, tls))}
    findings += {found.evidence: found for found in dated.values()}.values()
    failures = {url: failure for url, failure in failures.items() if url not in dated}
    if not failures:
        return findings
    # No finding says that a member is down, so those in the list of a serving member are connected to it.
    serving = [one for one in diagnoses.values() if one.state != WAITING]
    running_urls = {url for one in serving for listed in one.members for url in listed.client_urls}
    return [*findings, _endpoint_down(failures, failures.keys() <= running_urls)]


async def _with_recent_writes(
    findings: tuple[Finding, ...], outcomes: Mapping[str, Diagnosis | Failure], session: ConcurrentSession
) -> tuple[Finding, ...]:
    """Add what is filling the store to the first finding about its size."""
    filling = next((found for found in findings if found.problem in _FILLING and found.evidence), None)
    urls = [url for url, one in outcomes.items() if isinstance(one, Diagnosis) and one.state in ("leader", "follower")]
    if filling and urls and (writes := await describe_recent_writes(session, urls[0])):
        return tuple(replace(one, evidence=f"{one.evidence} {writes}") if one is filling else one for one in findings)
    return findings


def _endpoint_down(failures: Mapping[str, Failure], are_running: bool) -> Finding:
    """Return the finding for URLs that failed. `are_running` means that connected members advertise them."""
    evidence = " ".join(f"{url}: {failure.text}." for url, failure in failures.items())
    if all(failure.kind is FailureKind.TLS for failure in failures.values()):
        remedy = (
            "The member is running, so keep its data. `certificate verify failed` is about its certificate, and an "
            "`alert` about this command's --cert. Check the URL's scheme, --cacert, and that the member's "
            "certificate has that address. `dualmode certs show --ca CA_FILE FILE` inspects one."
        )
        found = finding("endpoint-down", "", evidence, remedy, RemedyKind.FIX_TLS)
        return replace(found, summary="TLS fails at an endpoint")
    if all(errors.PERMISSION_DENIED.message in failure.text for failure in failures.values()):
        return finding("endpoint-down", "", evidence, "The member is running, but shows its status only to root.")
    is_refused = all(CONNECTION_REFUSED in failure.text for failure in failures.values())
    return finding("endpoint-down", "", evidence, _REACHING[are_running, is_refused])


def _how_to_get_details(withheld: Mapping[str, Diagnosis]) -> str:
    usable = sorted({flags for url, one in withheld.items() for flags in usable_credentials(url, one)})
    how = f"Pass a user's {', or '.join(usable)}." if usable else "Their logs have them."
    return f"Some members withheld the details and the member list. {how}"


def _once_per_member(outcomes: Mapping[str, Diagnosis | Failure]) -> dict[str, Diagnosis | Failure]:
    """Keep only the first URL of a member that responded at several."""
    first: dict[object, str] = {}
    for url, one in outcomes.items():
        key = (
            (one.cluster_id, one.member_id, one.run_id)
            if isinstance(one, Diagnosis) and (one.member_id or one.run_id)
            else url
        )
        first.setdefault(key, url)
    return {url: outcomes[url] for url in first.values()}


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

It queries the endpoints and all members that they list, and changes nothing. The exit status is 0 without problems, 1 \
with only warnings, and 2 if a problem is critical or no member responds. -w json prints the same for scripts.""",
)
