"""Compare what the members report with the directory. There is no I/O here."""

from __future__ import annotations

import base64
import datetime
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Any, Final

from cryptography import x509

from dualmode.commands.setup.deployment import ADMINISTRATOR, Deployment, pem
from dualmode.commands.setup.host.manifest import CONFIGURATION
from dualmode.commands.setup.outputs import host_contents
from dualmode.commands.setup.wheels import Wheels
from dualmode.edge.tls.certificates import PARSE_ERRORS, common_name
from dualmode.runtime.problems import CRITICAL

_FILES: Final = {
    "member.yml": "options",
    "tls/ca.pem": "CAs",
    "tls/crl.pem": "revocations",
    "tls/server.pem": "certificates",
    "tls/peer.pem": "certificates",
}


@dataclass(frozen=True)
class Report:
    """What a member has returned. Without a diagnosis, `error` says why."""

    diagnosis: dict[str, Any] = field(default_factory=dict)
    #: Empty if its release is older than any that `setup` installs.
    loaded: dict[str, Any] = field(default_factory=dict)
    error: str = ""


@dataclass(frozen=True)
class Use:
    """A client's certificate that a member has seen."""

    certificate: x509.Certificate
    name: str
    seen_at: float
    is_connected: bool


def differences(deployment: Deployment, wheels: Wheels, host: str, report: Report) -> list[str]:
    """Return in what a member that has responded differs from the directory."""
    if not report.loaded:
        return ["program"]
    contents, digests = host_contents(deployment, host), report.loaded["files"]
    found = [
        label
        for name, label in _FILES.items()
        if name in contents and digests.get(f"{CONFIGURATION}/{name}") != hashlib.sha256(contents[name]).hexdigest()
    ]
    if not PurePosixPath(report.loaded["prefix"]).name.startswith(wheels.digest):
        found.append("program")
    return list(dict.fromkeys(found))


def member_problems(deployment: Deployment, wheels: Wheels, host: str, report: Report) -> list[str]:
    """Return why a member does not serve as the directory says."""
    if not report.diagnosis:
        return [f"not checked: {report.error}"]
    problems = []
    if differing := differences(deployment, wheels, host, report):
        problems.append(f"differs in its {', '.join(differing)}; apply {host}.pyz")
    voters = sorted(one["name"] for one in report.diagnosis["members"] if one["is_voter"])
    if voters != sorted(deployment.settings.hosts):
        problems.append(f"its voters are {', '.join(voters) or 'unknown'}")
    return problems + findings(report, CRITICAL)


def findings(report: Report, severity: str) -> list[str]:
    """Return one text for a member's findings of this severity, if it has any."""
    summaries = [one["summary"] for one in report.diagnosis.get("findings", ()) if one["severity"] == severity]
    return [f"{severity}: {'; '.join(dict.fromkeys(summaries))} (see `dualmode ctl diagnose`)"] if summaries else []


def seen_certificates(deployment: Deployment, reports: Iterable[Report]) -> list[Use]:
    """Return the certificates that applications have connected with, and that are not revoked."""
    own, uses = {*deployment.issued("hosts"), *deployment.issued(ADMINISTRATOR)}, []
    for client in (client for report in reports for client in report.loaded.get("clients", ())):
        with suppress(*PARSE_ERRORS):
            certificate = x509.load_der_x509_certificate(base64.b64decode(client["certificate"]))
            if certificate not in own and not deployment.is_revoked(certificate):
                uses.append(
                    Use(certificate, common_name(pem([certificate])), client["seen_at"], client["is_connected"])
                )
    return uses


def in_use(uses: Iterable[Use]) -> list[Use]:
    """Return the certificates that have an open connection, and each user's most recent one."""
    ordered = sorted(uses, key=lambda use: use.seen_at)
    latest = {use.name: use for use in ordered}
    return [use for use in ordered if use.is_connected or use is latest[use.name]]


def outdated_users(deployment: Deployment, uses: Iterable[Use]) -> list[str]:
    """Return the users that connect with another certificate than their newest one."""
    newest = {user: deployment.user_certificate(user).certificate for user in deployment.users}
    return sorted({use.name for use in in_use(uses) if newest.get(use.name, use.certificate) != use.certificate})


def expiries(deployment: Deployment, uses: Iterable[Use]) -> list[tuple[datetime.datetime, str]]:
    """Return when each certificate that matters expires, with a description, the earliest first."""
    found = [(use.certificate, f"the certificate that {_client(use.name)} connects with") for use in in_use(uses)]
    found += [
        (deployment.user_certificate(one).certificate, f"the certificate in users/{one}") for one in deployment.users
    ]
    for host in deployment.settings.hosts:
        found += [(one.certificate, f"a certificate of {host}") for one in deployment.host_certificates(host).values()]
    found += [((ca.pair or ca).certificate, "the CA") for ca in deployment.authorities[deployment.hosts_issuer :]]
    return sorted((certificate.not_valid_after_utc, text) for certificate, text in found)


def new_ca_obstacles(
    deployment: Deployment, wheels: Wheels, reports: Mapping[str, Report], users: Iterable[str]
) -> Iterator[str]:
    """Yield the reasons why the next step of a new CA could lock out a member or one of the cluster's `users`.

    The evidence for a user is a connection with a new certificate, which comes in one directory with the new CA. It is
    wrong for a second instance of an application that has not connected since the first one did.
    """
    for host, report in reports.items():
        if not report.loaded:
            yield f"{host} is not checked: {report.error or 'its release does not report what it has loaded'}"
        elif {"CAs", "certificates"} & set(differences(deployment, wheels, host, report)):
            yield f"{host} has not applied {host}.pyz"
    uses, is_last_step = (
        in_use(seen_certificates(deployment, reports.values())),
        deployment.hosts_issuer == deployment.newest,
    )
    old = {use.name for use in uses if not deployment.is_from(deployment.newest, use.certificate)}
    if not is_last_step and not deployment.authorities[deployment.hosts_issuer].pair:
        old.discard("root")  # The hosts' own certificates are unknown, and only this step replaces them.
    revoked = set(deployment.owners("users", with_revoked=True)) - set(deployment.users)
    # The step that gave the hosts new certificates has had this evidence, and a restart since then forgets it.
    expected = set() if deployment.state.hosts_issuer == deployment.newest else {*users, *deployment.users}
    for name in sorted(old):
        yield f"{_client(name)} is connected, or was last, with a certificate from the old CA"
    for name in sorted(expected - revoked - {use.name for use in uses} - {"root"}):
        yield f"{name} has not connected with a certificate from the new CA"


def _client(name: str) -> str:
    return "a client without a name, such as a proxy," if not name else name if name.isprintable() else repr(name)
