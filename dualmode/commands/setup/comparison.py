"""Compare what the members and the proxies report with the directory. There is no I/O here."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Any, Final

from cryptography import x509

from dualmode.commands.setup.deployment import Deployment, pem
from dualmode.commands.setup.expected import Expected
from dualmode.commands.setup.host.manifest import CONFIGURATION, MEMBER_OPTIONS, PASSWORDS, PROXY_OPTIONS
from dualmode.edge.tls.certificates import PARSE_ERRORS, common_name

#: What each file that a server reports stands for. A proxy restarts with a new client certificate.
LOADED_FILES: Final = {
    MEMBER_OPTIONS.name: "options",
    PROXY_OPTIONS.name: "options",
    "tls/ca.pem": "CAs",
    "tls/crl.pem": "revocations",
    "tls/server.pem": "certificates",
    "tls/peer.pem": "certificates",
    f"tls/{PASSWORDS}": "passwords",
}


@dataclass(frozen=True)
class Report:
    """What a member or a proxy has returned. `error` says why there is no diagnosis, or why a proxy cannot serve."""

    diagnosis: dict[str, Any] = field(default_factory=dict)
    #: Empty if its release does not report that.
    loaded: dict[str, Any] = field(default_factory=dict)
    error: str = ""


@dataclass(frozen=True)
class Use:
    """A client's certificate that a member has seen."""

    certificate: x509.Certificate
    name: str
    seen_at: float
    is_connected: bool


def differences(expected: Expected, host: str, report: Report) -> list[str]:
    """Return in what a host that has responded is known to differ from the directory."""
    if not report.loaded:
        return ["program"] * (host in expected.hosts or expected.reports_proxies)
    digests, notes = report.loaded["files"], report.loaded.get("notes")
    found = [
        LOADED_FILES[name]
        for name, one in expected.files[host].items()
        if digests.get(f"{CONFIGURATION}/{name}") != one
    ]
    if not PurePosixPath(report.loaded["prefix"]).name.startswith(expected.program):
        found.append("program")
    if notes is not None and notes.get("backup_settings", "") != expected.backup_settings[host]:
        found.append("backup settings")
    return list(dict.fromkeys(found))


def seen_certificates(expected: Expected, reports: Iterable[Report]) -> list[Use]:
    """Return the certificates that applications have connected with, and that are not revoked."""
    others, uses = set(expected.other_serials), []
    for seen in (one for report in reports for one in report.loaded.get("clients", ())):
        with suppress(*PARSE_ERRORS):
            certificate = x509.load_der_x509_certificate(base64.b64decode(seen["certificate"]))
            if certificate.serial_number not in others:
                uses.append(Use(certificate, common_name(pem([certificate])), seen["seen_at"], seen["is_connected"]))
    return uses


def in_use(uses: Iterable[Use]) -> list[Use]:
    """Return the certificates that have an open connection, and each user's most recent one."""
    ordered = sorted(uses, key=lambda use: use.seen_at)
    latest = {use.name: use for use in ordered}
    return [use for use in ordered if use.is_connected or use is latest[use.name]]


def new_ca_obstacles(
    deployment: Deployment, expected: Expected, reports: Mapping[str, Report], users: Iterable[str]
) -> Iterator[str]:
    """Yield the reasons why the next step of a new CA could lock out a member or one of the cluster's `users`.

    The evidence for a user is a connection with a new certificate, which comes in one directory with the new CA. It is
    wrong for a second instance of an application that has not connected since the first one did.
    """
    for host, report in reports.items():
        if not report.loaded:
            yield f"{host} is not checked: {report.error or 'its release does not report what it has loaded'}"
        elif {"CAs", "certificates"} & set(differences(expected, host, report)):
            yield f"{host} has not applied {host}.pyz"
    uses, is_last_step = (
        in_use(seen_certificates(expected, reports.values())),
        deployment.hosts_issuer == deployment.newest,
    )
    old = {use.name for use in uses if not deployment.is_from(deployment.newest, use.certificate)}
    if not is_last_step and not deployment.authorities[deployment.hosts_issuer].pair:
        old.discard("root")  # The hosts' own certificates are unknown, and only this step replaces them.
    # The step that gave the hosts new certificates has had this evidence, and a restart since then forgets it.
    awaited = set() if deployment.state.hosts_issuer == deployment.newest else {*users, *deployment.users}
    for name in sorted(old):
        yield f"{client(name)} is connected, or was last, with a certificate from the old CA"
    for name in sorted(awaited - deployment.revoked_users - {use.name for use in uses} - {"root"}):
        yield f"{name} has not connected with a certificate from the new CA"


def client(name: str) -> str:
    """Return what a message calls the client whose certificate has this common name."""
    return "a client without a name, such as a proxy," if not name else name if name.isprintable() else repr(name)
