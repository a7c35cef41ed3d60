"""The subcommands of `dualmode setup`. They raise OSError, ValueError or UsageError."""

from __future__ import annotations

import datetime
import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import resources
from pathlib import Path
from typing import Final

from cryptography import x509

from dualmode.commands.certs.hosts import parse_host
from dualmode.commands.certs.renewal import check_user
from dualmode.commands.setup import cluster_file, comparison, directory, expected, founding, outputs, validation
from dualmode.commands.setup.cluster import RunningCluster
from dualmode.commands.setup.comparison import Report
from dualmode.commands.setup.deployment import Deployment, pem
from dualmode.commands.setup.expected import Expected
from dualmode.commands.setup.host import accounts
from dualmode.commands.setup.host.members import CallError
from dualmode.commands.setup.host.program import archive, unpack
from dualmode.commands.setup.status import Accounts, Failure, Status
from dualmode.commands.setup.wheels import Wheels
from dualmode.ctl.command_line.flags import UsageError

_POLL_SECONDS: Final = 1.0
_OUT_OF_DATE: Final = "the files are out of date, as after an edit or when a renewal is due; run `dualmode setup build`"
#: The flag of kube-apiserver for each of a client's variables.
_API_SERVER_FLAGS: Final = {"ENDPOINTS": "servers", "CACERT": "cafile", "CERT": "certfile", "KEY": "keyfile"}


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


class _Job:
    """One command's changes to a directory, which stay in memory until `finish`."""

    def __init__(
        self, path: Path, deployment: Deployment, wheels: Path | None = None, remove: Sequence[str] = ()
    ) -> None:
        self.path, self.deployment, self._remove = path, deployment, remove
        deployment.state.place = deployment.state.place or str(path.resolve())
        if wheels is not None:
            self.wheels = Wheels({file.name: file.read_bytes() for file in wheels.glob("*.whl")})
            deployment.files[directory.PROGRAM] = archive(self.wheels.files)
        else:
            self.wheels = Wheels(unpack(deployment.files.get(directory.PROGRAM) or archive({})))

    @property
    def expected(self) -> Expected:
        return outputs.summarize(self.deployment, self.wheels)

    @property
    def has_edited_settings(self) -> bool:
        """Whether cluster.yml may differ from the one in the hosts' files."""
        built = (unpack(file.read_bytes()).get(cluster_file.NAME) for file in self.path.glob("hosts/*.pyz"))
        with suppress(ValueError):
            return self.deployment.files[cluster_file.NAME] not in built
        return True

    def connect(self, endpoints: str) -> RunningCluster:
        """Return the cluster, with the certificate of `setup` itself."""
        own = self.deployment.administrator()
        assert own.pair is not None
        pair = pem(own.chain) + own.pair.key_pem
        return RunningCluster(self.expected, pem(self.deployment.trusted), pair, _items(endpoints))

    def files(self) -> dict[str, bytes]:
        """Return the state and the files that are derived from it."""
        modules = sorted(resources.files("dualmode.commands.setup.host").iterdir(), key=lambda one: one.name)
        sources = {one.name: one.read_bytes() for one in modules if one.name.endswith(".py")}
        spelled = {file.stem: file.stem.lower() for file in self.path.glob("hosts/*.pyz")}
        leaving = {name: host for name, host in spelled.items() if host in self._remove}
        derived = outputs.derive(self.deployment, self.wheels, sources, leaving | {host: host for host in self._remove})
        return self.deployment.files | derived

    def finish(self, is_dry_run: bool, changed: Sequence[str] = ()) -> None:
        """Write the changes, and print them after those that are already `changed`."""
        files, exists = self.files(), (self.path / cluster_file.NAME).exists()
        changes, exposed = (
            directory.differing(self.path, files),
            directory.readable_by_others(self.path, files) * exists,
        )
        if not is_dry_run:
            for path in exposed:
                path.chmod(path.stat().st_mode & 0o700)
            (directory.store if exists else directory.create)(self.path, changes)
        outputs = [name.split("/")[:2] for name in changes if name.startswith(("hosts/", "users/"))]
        names = [*changed, *["permissions"] * bool(exposed)]
        names += dict.fromkeys(str(self.path.joinpath(*parts)) for parts in outputs)
        summary = ", ".join(names) or str(self.path)
        print(f"{'would change' if is_dry_run else 'changed'}: {summary}" if changes or names else "unchanged")


@contextmanager
def _job(path: Path, wheels: Path | None = None, remove: Sequence[str] = (), is_strict: bool = True) -> Iterator[_Job]:
    """Lock and load a directory. Unless `is_strict`, the caller checks its cluster.yml."""
    with directory.locked(path):
        job = _Job(path, Deployment(directory.load(path), _now()), wheels, remove)
        for name in job.deployment.complete_revocations():
            remedy = f"`dualmode setup user {name}` issues a new one"
            print(f"warning: crl.pem revokes {name}, so its later certificates go too; {remedy}", file=sys.stderr)
        job.deployment.update_hosts(remove)
        if is_strict:
            validation.check(job.deployment.settings)
        yield job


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
    proxies: str,
    wheels: Path,
    adopt: Path | None,
    new_ca: bool,
) -> None:
    """Create the directory and the hosts' files."""
    _arguments(words, 0)
    if bool(hosts) == bool(adopt) or (new_ca and not adopt) or (proxies and adopt):
        raise UsageError("pass either --hosts with optional --proxies, or --adopt with an optional --new-ca")
    deployment = (
        founding.adopt(directory.files_to_adopt(adopt), new_ca, _now())
        if adopt
        else founding.found(_items(hosts), _now(), proxies=_items(proxies))
    )
    if (dir / cluster_file.NAME).exists():
        with _job(dir) as job:
            is_same = job.deployment.settings.hosts == deployment.settings.hosts
            is_same &= not proxies or job.deployment.settings.proxies == deployment.settings.proxies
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
    validation.check(deployment.settings)
    _Job(dir, deployment, wheels).finish(dry_run)
    if adopt:
        print("Each member is named after its host. One that has another name is renamed as it restarts.")


def build(words: Sequence[str], dir: Path, dry_run: bool, wheels: Path | None, renew: bool, remove: str) -> None:  # noqa: A002
    """Bring the hosts' and the users' files up to date."""
    _arguments(words, 0)
    with _job(dir, wheels, [parse_host(host) for host in _items(remove)]) as job:
        deployment = job.deployment
        for host in deployment.settings.machines:
            deployment.host_certificates(host, renew)
        for name in deployment.users:
            deployment.user_certificate(name, renew)
        job.finish(dry_run)


def user(
    words: Sequence[str],
    dir: Path,  # noqa: A002
    dry_run: bool,
    endpoints: str,
    read: str,
    readwrite: str,
    with_password: bool,
    kubernetes: bool,
) -> None:
    """Create a user, its role and its files."""
    name = check_user(_arguments(words, 1)[0])
    prefixes = dict.fromkeys(_items(read), "READ") | dict.fromkeys(_items(readwrite), "READWRITE")
    if name == "root" and (with_password or kubernetes):
        raise UsageError("root connects only to the members, with its certificate; choose another name")
    if kubernetes and prefixes:
        raise UsageError("--kubernetes gives access to all keys, so it takes no prefixes")
    with _job(dir) as job:
        deployment = job.deployment
        deployment.user_certificate(name)
        cluster = job.connect(endpoints)
        _check_knows_revocations(deployment, cluster.reports())
        call = cluster.call
        try:
            is_protected = accounts.is_auth_enabled(call)
        except CallError as error:
            raise ValueError(
                f"cannot set up {name}: {error}. Apply the hosts' files first or, if that is done, see `dualmode setup "
                "status`"
            ) from None
        if not is_protected:
            raise ValueError(
                "authentication is off, so this certificate would have full access. Apply the hosts' files, or for "
                "an adopted cluster see `dualmode help authentication`"
            )
        if (earlier := deployment.passwords.get(name)) and not _logs_in(call, name, [earlier]):
            deployment.expose_passwords([name])  # Another copy of the directory may have ended it, after a leak.
        password = deployment.new_password(name) if with_password or name in deployment.passwords else ""
        job.files()  # Nothing may fail in the directory after the cluster has changed.
        steps = accounts.user_steps(call, name, prefixes, password, is_root=kubernetes)
        if not (prefixes or kubernetes) and any(method == "auth/user/add" for _, method, _ in steps):
            raise UsageError(f"the new user {name} needs --read, --readwrite or --kubernetes")
        # A revocation may have reached no member, or a restore may have undone it.
        ended = deployment.state.ended_passwords.get(name, ())
        if not password and (name in deployment.state.exposed_passwords or _logs_in(call, name, ended)):
            steps.append(accounts.password_step(name, ""))
            deployment.set_password(name, "")
        kept = accounts.other_access(call, name, prefixes, is_root=kubernetes)
        if not dry_run:
            accounts.run_steps(call, steps)
        job.finish(dry_run, [description for description, _, _ in steps])
        if earlier and earlier != password and not dry_run:
            print(f"{name} has a new password. If its application uses it, deliver users/{name} again.")
        if kept:
            print(f"{name} keeps: {', '.join(kept)}.")
        if deployment.settings.proxies and name != "root":
            usage = "once they have applied their files" if password else "only if you repeat this with --with-password"
            print(f"{name} can use the proxies {usage}.")
        if kubernetes:
            variables = deployment.settings.client_variables("/etc/kubernetes/pki/dualmode/", "client", bool(password))
            print(f"Copy {dir}/users/{name} to /etc/kubernetes/pki/dualmode, and give kube-apiserver these flags:")
            print(
                *(f"--etcd-{flag}={variables[f'ETCDCTL_{key}']}" for key, flag in _API_SERVER_FLAGS.items()), sep="\n"
            )


def _check_knows_revocations(deployment: Deployment, reports: Mapping[str, Report]) -> None:
    """Raise ValueError if the directory is a copy from before a revocation, whose files the hosts would refuse."""
    known = {serial for _, serial in deployment.revoked}
    for host, report in reports.items():
        if not known.issuperset(report.loaded.get("revoked_serials", ())):
            raise ValueError(
                f"{host} has a revocation that this copy of the directory lacks. Use the current one. If that is "
                "lost, first append that host's /etc/dualmode/tls/crl.pem to this one's crl.pem"
            )


def revoke(words: Sequence[str], dir: Path, dry_run: bool, endpoints: str, host: bool) -> None:  # noqa: A002
    """Revoke all certificates of a user or a host, and the user's password."""
    name = parse_host(_arguments(words, 1)[0]) if host else _arguments(words, 1)[0]
    with _job(dir, is_strict=False) as job:
        deployment = job.deployment
        for mistake in validation.tolerable_mistakes(deployment.settings):
            # One that the hosts' files already have must not delay a revocation, but no new one may reach them with it.
            if job.has_edited_settings:
                raise ValueError(f"{mistake}. Nothing was revoked; correct or delete that line, and repeat this")
            print(f"warning: {mistake}", file=sys.stderr)
        found = deployment.issued(f"{'hosts' if host else 'users'}/{name}")
        if (host or name == "root") and not deployment.authorities[deployment.hosts_issuer].pair:
            raise ValueError(
                "the hosts still need the lost CA's certificates; `dualmode setup new-ca --finish` ends all"
            )
        is_first_adopted_ca = deployment.state.is_adopted and not deployment.state.first_trusted
        # In an older copy of the directory, root's unknown certificates may be those of the hosts.
        if not host and (name != "root" or is_first_adopted_ca):
            found += _certificates_seen(job, endpoints, name)
        if not found:
            hint = "; for a host, pass --host" if name in deployment.settings.machines and not host else ""
            raise ValueError(f"{dir} knows no certificate of {name}{hint}")
        count = deployment.revoke(found)
        if host and deployment.issued(f"hosts/{name}/client"):
            deployment.expose_passwords(deployment.passwords)
        changed = [] if host else _end_password(job, endpoints, name, dry_run)
        job.finish(dry_run, changed)
        revoked = f"Certificates to revoke: {count}." if count else "The certificates were already revoked."
        print(f"{revoked} Each host accepts them until it has applied its file.")
        for exposed, remedy in job.expected.exposed_passwords.items():
            print(f"The password of {exposed} may still be valid; {remedy}.")
        if not host and name in deployment.state.exposed_passwords:
            raise ValueError("the files are ready, but no member has ended the user's password; repeat this command")


def _end_password(job: _Job, endpoints: str, name: str, is_dry_run: bool) -> list[str]:
    """End a user's password, however it was set, since it works with any other user's certificate."""
    job.deployment.expose_passwords([name])
    step = accounts.password_step(name, "")
    try:
        call = job.connect(endpoints).call
        if name in call("auth/user/list").get("users", ()) and not is_dry_run:
            accounts.run_steps(call, [step])
    except CallError as error:  # The certificates must be revoked even while the cluster cannot be reached.
        print(f"warning: {error}", file=sys.stderr)
        return []
    job.deployment.set_password(name, "")
    return [step[0]]


def _certificates_seen(job: _Job, endpoints: str, name: str) -> list[x509.Certificate]:
    """Return a user's certificates that members know, which an adopted directory or an older copy may lack."""
    deployment, reports = job.deployment, job.connect(endpoints).reports()
    if unchecked := [host for host, report in reports.items() if not report.loaded]:
        print(f"warning: not checked for further certificates of {name}: {', '.join(unchecked)}", file=sys.stderr)
    if deployment.state.is_adopted and not deployment.state.first_trusted:
        remedy = "`dualmode setup new-ca`" if name == "root" else f"`dualmode ctl user delete {name}`"
        print(f"warning: certificates that neither --adopt nor a member has seen need {remedy}", file=sys.stderr)
    return [use.certificate for use in comparison.seen_certificates(job.expected, reports.values()) if use.name == name]


def new_ca(words: Sequence[str], dir: Path, dry_run: bool, endpoints: str, finish: bool, force: bool) -> None:  # noqa: A002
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
                _check_new_ca(job, endpoints)
            deployment.advance_new_ca()
        job.finish(dry_run)
        gone = "The old CA is gone" + ("." if is_dropped and finish else " once all hosts have applied their files.")
        gone += " Deliver the users' directories again, because their earlier ones still trust it."
        print(deployment.next_step or (gone if was_replacing else "No new CA is unfinished."))


def _check_new_ca(job: _Job, endpoints: str) -> None:
    cluster = job.connect(endpoints)
    reports = cluster.reports()
    users = cluster.call("auth/user/list").get("users", ()) if any(one.loaded for one in reports.values()) else ()
    if obstacles := list(comparison.new_ca_obstacles(job.deployment, job.expected, reports, users)):
        raise ValueError(
            "\n  ".join(["the old CA is still needed:", *obstacles])
            + "\nConnect as each with its directory from `dualmode setup user NAME`. For a user that is no longer "
            "needed, run `dualmode setup revoke NAME` if it has such a directory, and otherwise `dualmode ctl user "
            "delete NAME`. --force locks out those that remain."
        )


def status(words: Sequence[str], dir: Path, endpoints: str, wait: float, write_out: str) -> None:  # noqa: A002
    """Print how the running hosts differ from the directory, or from the summary in a copy of root's directory."""
    _arguments(words, 0)
    if write_out not in ("simple", "json"):
        raise UsageError("--write-out must be simple or json")
    deadline, is_built, passwords = time.monotonic() + wait, True, {}
    mistakes = []
    if (dir / expected.NAME).exists():
        summary = Expected.from_json((dir / expected.NAME).read_bytes())
        cas, *pair = ((dir / f"{name}.pem").read_bytes() for name in ("ca", "client", "client-key"))
        cluster = RunningCluster(summary, cas, b"".join(pair), _items(endpoints))
    else:
        with _job(dir, is_strict=False) as job:
            mistakes = validation.tolerable_mistakes(job.deployment.settings)
            is_built, passwords = not directory.differing(dir, job.files()), job.deployment.passwords
            summary, cluster = job.expected, job.connect(endpoints)
    awaited = ""
    while True:
        reports = cluster.reports()
        is_serving = any(reports[host].diagnosis for host in summary.hosts)
        found = _accounts(cluster, passwords, summary.ended_passwords) if is_serving else Accounts()
        result = Status(summary, reports, found, _now().timestamp())
        result.failures += [Failure(str(mistake), needs_command=True) for mistake in mistakes]
        result.failures += [Failure(f"T{_OUT_OF_DATE[1:]}", needs_command=True)] * (not is_built)
        if not result.failures or any(one.needs_command for one in result.failures) or time.monotonic() >= deadline:
            break
        if not awaited:
            awaited = ": ".join(filter(None, [result.failures[0].host, result.failures[0].text]))
            print(f"waiting up to {wait:g} s. {awaited}", file=sys.stderr)
        time.sleep(_POLL_SECONDS)
    print(json.dumps(result.to_json()) if write_out == "json" else result.text())
    if result.failures:
        raise ValueError("the cluster does not match the directory, or has a problem" if is_built else _OUT_OF_DATE)
    if result.unchecked:
        hosts = ", ".join(one.host for one in result.unchecked)
        raise ValueError(
            f"no problem was found, but the release on {hosts} does not report all that `status` checks. Until you "
            "upgrade, run `systemctl --failed` there"
        )


def _accounts(cluster: RunningCluster, passwords: Mapping[str, str], ended: Mapping[str, Sequence[str]]) -> Accounts:
    with suppress(CallError):
        if not accounts.is_auth_enabled(cluster.call):
            return Accounts("off")
        users = cluster.call("auth/user/list").get("users", ())
        differing = [one for one in users if one in passwords and not _logs_in(cluster.call, one, [passwords[one]])]
        revived = [one for one in users if one not in passwords and _logs_in(cluster.call, one, ended.get(one, ()))]
        return Accounts("on", users, differing, revived)
    return Accounts()


def _logs_in(call: accounts.Call, name: str, passwords: Sequence[str]) -> bool:
    """Return whether any of the passwords is valid for a user. Raises CallError."""
    return not all(accounts.login_error(call, name, password) for password in passwords)
