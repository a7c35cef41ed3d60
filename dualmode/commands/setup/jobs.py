"""The subcommands of `dualmode setup`. They raise OSError, ValueError or UsageError."""

from __future__ import annotations

import datetime
import shlex
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import resources
from pathlib import Path
from typing import Final

from cryptography import x509

from dualmode.commands.setup import cluster_file, comparison, directory, founding, outputs
from dualmode.commands.setup.cluster import RunningCluster
from dualmode.commands.setup.deployment import Deployment
from dualmode.commands.setup.host import accounts
from dualmode.commands.setup.host.members import CallError
from dualmode.commands.setup.host.program import archive, unpack
from dualmode.commands.setup.wheels import Wheels
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.ctl.command_line.commands import Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.etcdctl import CTL
from dualmode.ctl.tls.hosts import parse_host
from dualmode.ctl.tls.renewal import check_user
from dualmode.errors import ConfigError
from dualmode.runtime.problems import WARNING

_POLL_SECONDS: Final = 1.0
#: The flag that the backup job's unit makes of each variable.
_BACKUP_FLAGS: Final = {"BACKUP_EVERY": "every", "BACKUP_KEEP": "keep", "BACKUP_METRICS_URL": "listen-metrics-urls"}


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


class _Job:
    """One command's changes to a directory, which stay in memory until `finish`."""

    def __init__(self, path: Path, deployment: Deployment, wheels: Path | None = None) -> None:
        self.path, self.deployment = path, deployment
        if wheels is not None:
            self.wheels = Wheels({file.name: file.read_bytes() for file in wheels.glob("*.whl")})
            deployment.files[directory.PROGRAM] = archive(self.wheels.files)
        else:
            self.wheels = Wheels(unpack(deployment.files.get(directory.PROGRAM) or archive({})))

    def changes(self) -> dict[str, bytes | None]:
        """Return what differs from the disk."""
        modules = sorted(resources.files("dualmode.commands.setup.host").iterdir(), key=lambda one: one.name)
        sources = {one.name: one.read_bytes() for one in modules if one.name.endswith(".py")}
        derived = outputs.derive(self.deployment, self.wheels, sources, str(self.path.resolve()))
        return directory.differing(self.path, self.deployment.files | derived)

    def finish(self, is_dry_run: bool, changed: Sequence[str] = ()) -> None:
        """Write the changes, and print them after those that are already `changed`."""
        changes = self.changes()
        if not is_dry_run:
            (directory.store if (self.path / cluster_file.NAME).exists() else directory.create)(self.path, changes)
        outputs = [name.split("/")[:2] for name in changes if name.startswith(("hosts/", "users/"))]
        names = [*changed, *dict.fromkeys(str(self.path.joinpath(*parts)) for parts in outputs)]
        summary = ", ".join(names) or str(self.path)
        print(f"{'would change' if is_dry_run else 'changed'}: {summary}" if changes or changed else "unchanged")


@contextmanager
def _job(path: Path, wheels: Path | None = None, remove: Sequence[str] = ()) -> Iterator[_Job]:
    with directory.locked(path):
        job = _Job(path, Deployment(directory.load(path), _now()), wheels)
        for name in job.deployment.complete_revocations():
            remedy = f"`dualmode setup user {name}` issues a new one"
            print(f"warning: crl.pem revokes {name}, so its later certificates go too; {remedy}", file=sys.stderr)
        job.deployment.update_hosts(remove)
        _check_options(job.deployment)
        yield job


def _check_options(deployment: Deployment) -> None:
    """Raise ValueError if a member would refuse its options. Each host checks again, with its own release."""
    _check_backup(deployment.settings.backup)
    with tempfile.TemporaryDirectory() as temporary:
        file = Path(temporary, "member.yml")
        file.write_bytes(deployment.settings.member_text(deployment.settings.hosts[0]))
        try:
            load("member", [f"--config-file={file}"], {}).settings(Mode.MEMBER)
        except ConfigError as error:
            raise ValueError(
                f"cluster.yml has invalid options: {str(error).replace(str(file), 'member.yml')}"
            ) from None


def _check_backup(variables: Mapping[str, str]) -> None:
    """Raise ValueError if the backup job would refuse its flags."""
    line = [f"--{flag}={variables[name]}" for name, flag in _BACKUP_FLAGS.items() if name in variables]
    known = {*_BACKUP_FLAGS, "BACKUP_LOCATION", "BACKUP_FLAGS"}
    for name in variables.keys() - known:
        # Other variables are for the bucket's library, and only those for an HTTP proxy may be in lower case.
        is_lower = name != name.upper() and not name.endswith("_proxy")
        if is_lower or name.startswith("BACKUP_") or f"BACKUP_{name}" in known:
            raise ValueError(
                f"cluster.yml: the backup job reads no {name}, only {', '.join(sorted(known))} and a bucket's "
                "variables, in capitals"
            )
    try:
        invocation = Invocation("", CTL, ["backup", "take", *line, *shlex.split(variables.get("BACKUP_FLAGS", ""))])
        invocation.find()
        if words := invocation.flags.parse(invocation.rest).words:
            raise UsageError(f"{words[0]} is no flag")
    except (UsageError, ValueError) as error:
        raise ValueError(f"cluster.yml has invalid variables under `backup`: {error}") from None


def _arguments(words: Sequence[str], count: int) -> Sequence[str]:
    if len(words) != count:
        raise UsageError("expected one name" if count else f"this command accepts only flags, got {words[0]}")
    return words


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def init(
    words: Sequence[str],
    dir: Path,  # noqa: A002
    dry_run: bool,
    hosts: str,
    wheels: Path,
    adopt: Path | None,
    new_ca: bool,
) -> None:
    """Create the directory and the hosts' files."""
    _arguments(words, 0)
    if bool(hosts) == bool(adopt) or (new_ca and not adopt):
        raise UsageError("pass either --hosts, or --adopt with an optional --new-ca")
    deployment = (
        founding.adopt(directory.files_to_adopt(adopt), new_ca, _now())
        if adopt
        else founding.found(_items(hosts), _now())
    )
    if (dir / cluster_file.NAME).exists():
        with _job(dir) as job:
            is_same = job.deployment.settings.hosts == deployment.settings.hosts
            is_same &= job.wheels.digest == _Job(dir, deployment, wheels).wheels.digest
            if not is_same or (adopt and job.deployment.bundle([0]) != deployment.bundle([0])):
                raise ValueError(
                    f"{dir} has another set-up; change it with `dualmode setup build`, or pass another --dir"
                )
            job.finish(dry_run)
        return
    if dir.exists() and any(dir.iterdir()):
        raise ValueError(f"{dir} is not empty; pass another --dir")
    deployment.update_hosts(())
    _check_options(deployment)
    _Job(dir, deployment, wheels).finish(dry_run)


def build(words: Sequence[str], dir: Path, dry_run: bool, wheels: Path | None, renew: bool, remove: str) -> None:  # noqa: A002
    """Bring the hosts' and the users' files up to date."""
    _arguments(words, 0)
    with _job(dir, wheels, [parse_host(host) for host in _items(remove)]) as job:
        deployment = job.deployment
        for host in deployment.settings.hosts:
            deployment.host_certificates(host, renew)
        for name in deployment.users:
            deployment.user_certificate(name, renew)
        job.finish(dry_run)


def user(words: Sequence[str], dir: Path, dry_run: bool, read: str, readwrite: str) -> None:  # noqa: A002
    """Create a user, its role and its files."""
    name = check_user(_arguments(words, 1)[0])
    prefixes = dict.fromkeys(_items(read), "READ") | dict.fromkeys(_items(readwrite), "READWRITE")
    with _job(dir) as job:
        job.deployment.user_certificate(name)
        job.changes()  # Nothing may fail in the directory after the cluster has changed.
        call = RunningCluster(job.deployment).call
        if not accounts.is_auth_enabled(call):
            raise ValueError(
                "authentication is off, so this certificate would have full access. Apply the hosts' files, or for "
                "an adopted cluster see `dualmode help authentication`"
            )
        steps = accounts.user_steps(call, name, prefixes)
        if not prefixes and any(method == "auth/user/add" for _, method, _ in steps):
            raise UsageError(f"the new user {name} needs --read or --readwrite")
        if not dry_run:
            accounts.run_steps(call, steps)
        job.finish(dry_run, [description for description, _, _ in steps])


def revoke(words: Sequence[str], dir: Path, dry_run: bool, host: bool) -> None:  # noqa: A002
    """Revoke all certificates of a user or a host."""
    name = parse_host(_arguments(words, 1)[0]) if host else _arguments(words, 1)[0]
    with _job(dir) as job:
        deployment = job.deployment
        found = deployment.issued(f"{'hosts' if host else 'users'}/{name}")
        if (host or name == "root") and not deployment.authorities[deployment.hosts_issuer].pair:
            raise ValueError(
                "the hosts still need the lost CA's certificates; `dualmode setup new-ca --finish` ends all"
            )
        is_first_adopted_ca = deployment.state.is_adopted and not deployment.state.first_trusted
        # In an older copy of the directory, root's unknown certificates may be those of the hosts.
        if not host and (name != "root" or is_first_adopted_ca):
            found += _certificates_seen(deployment, name)
        if not found:
            hint = "; for a host, pass --host" if name in deployment.settings.hosts and not host else ""
            raise ValueError(f"{dir} knows no certificate of {name}{hint}")
        count = deployment.revoke(found)
        job.finish(dry_run)
        print(f"Certificates to revoke: {count}. Each member accepts them until its host has applied its file.")


def _certificates_seen(deployment: Deployment, name: str) -> list[x509.Certificate]:
    """Return a user's certificates that members know, which an adopted directory or an older copy may lack."""
    reports = RunningCluster(deployment).reports()
    if unchecked := [host for host, report in reports.items() if not report.loaded]:
        print(f"warning: not checked for further certificates of {name}: {', '.join(unchecked)}", file=sys.stderr)
    if deployment.state.is_adopted and not deployment.state.first_trusted:
        remedy = "`dualmode setup new-ca`" if name == "root" else f"`dualmode ctl user delete {name}`"
        print(f"warning: certificates that neither --adopt nor a member has seen need {remedy}", file=sys.stderr)
    return [use.certificate for use in comparison.seen_certificates(deployment, reports.values()) if use.name == name]


def new_ca(words: Sequence[str], dir: Path, dry_run: bool, finish: bool, force: bool) -> None:  # noqa: A002
    """Begin a new CA, or take its next step."""
    _arguments(words, 0)
    if force and not finish:
        raise UsageError("--force requires --finish")
    with _job(dir) as job:
        deployment = job.deployment
        was_replacing, is_dropped = deployment.is_replacing_ca or not finish, deployment.is_dropping_ca and not force
        if not finish:
            deployment.begin_new_ca()
        elif deployment.is_replacing_ca:
            if not force:
                _check_new_ca(job)
            deployment.advance_new_ca()
        job.finish(dry_run)
        gone = "The old CA is gone" + ("." if is_dropped and finish else " once all hosts have applied their files.")
        gone += " Deliver the users' directories again, because their earlier ones still trust it."
        print(_next_step(deployment) or (gone if was_replacing else "No new CA is unfinished."))


def _check_new_ca(job: _Job) -> None:
    cluster = RunningCluster(job.deployment)
    reports = cluster.reports()
    users = cluster.call("auth/user/list").get("users", ()) if any(one.loaded for one in reports.values()) else ()
    if obstacles := list(comparison.new_ca_obstacles(job.deployment, job.wheels, reports, users)):
        raise ValueError(
            "\n  ".join(["the old CA is still needed:", *obstacles])
            + "\nConnect as each with its directory from `dualmode setup user NAME`. For a user that is no longer "
            "needed, run `dualmode setup revoke NAME` if it has such a directory, and otherwise `dualmode ctl user "
            "delete NAME`. --force locks out those that remain."
        )


def _next_step(deployment: Deployment) -> str:
    if not deployment.is_replacing_ca:
        return ""
    has_users = deployment.state.hosts_issuer == deployment.newest
    users = "" if has_users else "restart the applications with their new directories, "
    return f"A new CA is unfinished. Apply the hosts' files, {users}and then run `dualmode setup new-ca --finish`."


def status(words: Sequence[str], dir: Path, wait: float) -> None:  # noqa: A002
    """Print how the running members differ from the directory."""
    _arguments(words, 0)
    deadline = time.monotonic() + wait
    with _job(dir) as job:
        is_built = not job.changes()
    while True:
        lines, is_well = _status(job)
        if is_well or not is_built or time.monotonic() >= deadline:
            break
        time.sleep(_POLL_SECONDS)
    print("\n".join(lines))
    if not is_built:
        raise ValueError(
            "the files are out of date, as after an edit or when a renewal is due; run `dualmode setup build`"
        )
    if not is_well:
        raise ValueError("the cluster does not match the directory, or has a problem")


def _status(job: _Job) -> tuple[list[str], bool]:
    deployment, cluster = job.deployment, RunningCluster(job.deployment)
    reports, lines, is_well = cluster.reports(), [], True
    for host, report in reports.items():
        problems = comparison.member_problems(deployment, job.wheels, host, report)
        is_well &= not problems
        warnings = comparison.findings(report, WARNING)  # A slow disk must not fail every job.
        facts = [report.diagnosis[name] for name in ("state", "release") if name in report.diagnosis]
        lines.append(f"{host}: {', '.join([*facts, '; '.join(problems) or 'up to date', *warnings])}")
    state, missing = "not checked", []
    with suppress(CallError):
        if any(report.diagnosis for report in reports.values()):
            state = "on" if accounts.is_auth_enabled(cluster.call) else "off"
        if state == "on":
            missing = sorted(set(deployment.users) - set(cluster.call("auth/user/list").get("users", ())))
    # An adopted certificate may only admit the connections of a client that logs in with a password.
    is_well &= not missing or deployment.state.is_adopted
    is_well &= state == "on" or (state == "off" and deployment.state.is_adopted)
    uses = comparison.seen_certificates(deployment, reports.values())
    expiry, what = comparison.expiries(deployment, uses)[0]
    lines.append("Backups: not checked; `systemctl --failed` on a host lists a job that is failing or behind")
    lines += [f"Authentication: {state}", f"Next expiry: {expiry:%F}, {what}"]
    lines += [
        f"The cluster has no user {name}, as after a restore; run `dualmode setup user {name}` with its prefixes, or "
        f"`dualmode setup revoke {name}` if its certificate is no longer needed"
        for name in missing
    ]
    lines += [
        f"{name} has connected with an earlier certificate than that in users/{name}"
        for name in comparison.outdated_users(deployment, uses)
    ]
    return [*lines, *filter(None, [_next_step(deployment)])], is_well
