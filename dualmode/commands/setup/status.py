"""The verdict of `dualmode setup status`, from what the hosts have reported. There is no I/O here."""

from __future__ import annotations

import datetime
import math
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from dualmode.commands.setup import comparison
from dualmode.commands.setup.comparison import Report, Use
from dualmode.commands.setup.expected import Expected, Expiry
from dualmode.runtime.certificate_expiry import describe_expiry, is_due
from dualmode.runtime.problems import CRITICAL, WARNING, Problem

NOT_CHECKED: Final = "not checked"


@dataclass(frozen=True)
class Accounts:
    """What the cluster has returned about its users."""

    #: "on", "off" or `NOT_CHECKED`.
    authentication: str = NOT_CHECKED
    users: Collection[str] = ()
    #: The users that the cluster has, but with another password than the directory.
    other_passwords: Collection[str] = ()
    #: The other users with which an earlier password logs in.
    revived_passwords: Collection[str] = ()


@dataclass(frozen=True)
class Failure:
    """A reason why `status` fails."""

    text: str
    host: str = ""
    #: Whether only a further command can end it, so that waiting is useless.
    needs_command: bool = False


@dataclass
class Host:
    """The state of a member or a proxy."""

    state: str
    release: str
    #: "up to date" only if that has been checked.
    summary: str
    #: Findings that do not fail `status`, because a slow disk must not fail every job.
    warnings: list[str] = field(default_factory=list)


class Status:
    """The comparison of a cluster with its directory at the Unix time `now`."""

    def __init__(self, expected: Expected, reports: Mapping[str, Report], accounts: Accounts, now: float) -> None:
        self._expected = expected
        self.failures: list[Failure] = []
        #: What the hosts' release does not report. That fails `status` too, but must neither begin nor end a wait.
        self.unchecked: list[Failure] = []
        self.notes: list[str] = []
        #: Why each host that has undone its newest file did not start with it.
        self._undone = {
            host: notes["failure"]
            for host, report in reports.items()
            if (notes := report.loaded.get("notes", {})).get("failure") and notes["built_at"] == expected.built_at
        }
        self.hosts = {host: self._check_host(host, report) for host, report in reports.items()}
        self.backups = {host: self._check_backups(host, reports[host]) for host in expected.backup_hosts}
        self.authentication = accounts.authentication
        self._check_accounts(accounts)
        self.next_expiry = self._check_certificates(comparison.seen_certificates(expected, reports.values()), now)
        self.notes += filter(None, [expected.next_step])

    def text(self) -> str:
        """Return the lines for a reader."""
        lines = [
            f"{name}: {', '.join(filter(None, [host.state, host.release, host.summary, *host.warnings]))}"
            for name, host in self.hosts.items()
        ]
        backups = [f"{host} {state}" for host, state in self.backups.items()]
        lines.append(f"Backups: {'; '.join(backups) or 'no host runs the job'}")
        lines.append(f"Authentication: {self.authentication}")
        lines.append(f"Next expiry: {_moment(self.next_expiry):%F}, {self.next_expiry.subject}")
        return "\n".join([*lines, *(one.text for one in self.failures if not one.host), *self.notes])

    def to_json(self) -> dict[str, Any]:
        """Return the same for a program."""
        problems = [*self.failures, *self.unchecked]
        return {
            "ok": not problems,
            "problems": [{"host": one.host, "text": one.text} for one in problems],
            "hosts": {name: asdict(host) for name, host in self.hosts.items()},
            "backups": self.backups,
            "authentication": self.authentication,
            "next_expiry": {"time": _moment(self.next_expiry).isoformat(), "subject": self.next_expiry.subject},
            "notes": self.notes,
        }

    def _check_host(self, host: str, report: Report) -> Host:
        failures = self._failures_of(host, report)
        self.failures += failures
        unreported = "healthy; its files and clients are not checked, because its release does not report them"
        if not failures and not report.loaded:
            self.unchecked.append(Failure(unreported, host))
        summary = "; ".join(one.text for one in failures) or ("up to date" if report.loaded else unreported)
        release = report.diagnosis.get("release") or report.loaded.get("release", "")
        return Host(report.diagnosis.get("state", ""), release, summary, _findings(report, WARNING))

    def _failures_of(self, host: str, report: Report) -> list[Failure]:
        expected, notes = self._expected, report.loaded.get("notes", {})
        if not report.diagnosis:
            return [Failure(f"{NOT_CHECKED}: {report.error}", host)]
        failures = [Failure(f"does not serve: {report.error}", host)] if report.error else []
        if notes.get("built_at", 0) > expected.built_at:
            text = "has applied a later file than this directory knows; use the current directory, or copy it again"
            failures.append(Failure(text, host, needs_command=True))
        elif differing := comparison.differences(expected, host, report):
            remedy = f"apply {host}.pyz"
            if host in self._undone:
                remedy = f"it has undone {host}.pyz, with which it did not start: {self._undone[host]}"
            elif self._undone:
                remedy = f"first correct what has kept {min(self._undone)} from starting"
            elif host in expected.proxies and notes.get("built_at") == expected.built_at:
                remedy += ", and if that changes nothing, run `systemctl restart dualmode` there"
            failures.append(Failure(f"differs in its {', '.join(differing)}; {remedy}", host, bool(self._undone)))
        if host in expected.hosts:
            voters = sorted(one["name"] for one in report.diagnosis["members"] if one["is_voter"])
            if voters != sorted(expected.hosts):
                failures.append(Failure(f"its voters are {', '.join(voters) or 'unknown'}", host))
        awaits = any(one.get("problem") == Problem.AWAITING_RESTORE for one in report.diagnosis.get("findings", ()))
        return failures + [Failure(text, host, awaits) for text in _findings(report, CRITICAL)]

    def _check_backups(self, host: str, report: Report) -> str:
        notes = report.loaded.get("notes", {})
        if "backup_problem" not in notes or notes.get("backup_settings") != self._expected.backup_settings[host]:
            if not report.loaded or "notes" in report.loaded:  # The host's own line fails.
                return NOT_CHECKED
            self.unchecked.append(
                Failure("its backups are not checked, because its release does not report them", host)
            )
            return f"{NOT_CHECKED} (see `systemctl --failed` there)"
        if problem := notes["backup_problem"]:
            remedy = (
                f"See `journalctl -u dualmode-backup` there. Applying {host}.pyz starts a job that is stopped. After "
                "another repair, `systemctl restart dualmode-backup` takes the next backup immediately"
            )
            self.failures.append(Failure(f"The backup job on {host}: {problem}. {remedy}"))
        return "failing" if problem else "up to date"

    def _check_accounts(self, accounts: Accounts) -> None:
        expected = self._expected
        texts: list[str] = []
        if accounts.authentication == NOT_CHECKED:
            self.failures.append(Failure("The users are not checked, because no member serves them"))
        elif accounts.authentication == "off" and not expected.is_adopted:
            text = "Authentication is off, so every certificate has full access; apply any member's file to enable it"
            self.failures.append(Failure(text))
        elif accounts.authentication == "on":
            missing = [
                f"The cluster has no user {name}, as after a restore; run `dualmode setup user {name}` with its "
                f"prefixes, or `dualmode setup revoke {name}` if its certificate is no longer needed"
                for name in expected.users
                if name not in accounts.users
            ]
            # An adopted certificate may only admit the connections of a client that logs in with a password.
            (self.notes if expected.is_adopted else texts).extend(missing)
        texts += [
            f"The cluster has another password for {name}, as after a restore; run `dualmode setup user {name}`"
            for name in accounts.other_passwords
        ]
        texts += [
            f"An earlier password of {name} is valid again, as after a restore; run "
            + (f"`dualmode setup user {name}`" if name in expected.users else f"`dualmode setup revoke {name}`")
            for name in accounts.revived_passwords
        ]
        texts += [
            f"The password of {name} may still be valid after a revocation; {remedy}"
            for name, remedy in expected.exposed_passwords.items()
        ]
        self.failures += [Failure(text, needs_command=True) for text in texts]

    def _check_certificates(self, uses: list[Use], now: float) -> Expiry:
        """Check the certificates in the directory and those in use, and return the first to expire."""
        expiries, outdated = list(self._expected.expiries), set()
        for use in comparison.in_use(uses):
            name, newest = comparison.client(use.name), self._expected.users.get(use.name)
            begins_at, ends_at = use.certificate.not_valid_before_utc, use.certificate.not_valid_after_utc
            lifetime_seconds, remedy = (ends_at - begins_at).total_seconds(), "renew it, and restart that client"
            if newest == use.certificate.serial_number:
                continue
            if newest:  # However short its life, only a delivery renews it.
                lifetime_seconds, remedy = math.inf, f"deliver users/{name}, and restart or run each of its clients"
                outdated.add(name)
            subject = f"the certificate that {name} connects with"
            expiries.append(Expiry(ends_at.timestamp(), lifetime_seconds, subject, remedy))
        due = [one for one in expiries if is_due(one.ends_at - now, one.lifetime_seconds)]
        texts = [f"T{one.subject[1:]} {describe_expiry(one.ends_at - now)}; {one.remedy}" for one in due]
        self.failures += [Failure(text, needs_command=True) for text in dict.fromkeys(texts)]
        self.notes += [
            f"{name} has connected with an earlier certificate than that in users/{name}" for name in sorted(outdated)
        ]
        return min(expiries, key=lambda one: one.ends_at)


def _findings(report: Report, severity: str) -> list[str]:
    """Return one text for a member's findings of this severity, if it has any."""
    summaries = [one["summary"] for one in report.diagnosis.get("findings", ()) if one["severity"] == severity]
    return [f"{severity}: {'; '.join(dict.fromkeys(summaries))} (see `dualmode ctl diagnose`)"] if summaries else []


def _moment(expiry: Expiry) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(expiry.ends_at, datetime.UTC)
