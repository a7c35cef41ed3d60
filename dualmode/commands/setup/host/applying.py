"""The steps that make this machine match its host file.

check       refuse a file that would do harm, before any change to the member or the proxy
tls         switch one link; this waits for no other host, so that nothing delays a revocation
server      change the options, the unit and the program, and restart; a member waits until the others are ready
finish      wait until it serves, or undo the last step; a member also removes departed ones and enables authentication
backups     change the backup job, and restart or stop it
old CA      stop trusting it, once all hosts present certificates from the new one
confirm     wait until the backup job has stored a backup
"""

from __future__ import annotations

import json
import math
import re
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from dualmode.commands.setup.host import accounts, file_texts, machine, removal, rules, undo
from dualmode.commands.setup.host.checking import Checks, connect
from dualmode.commands.setup.host.manifest import (
    APPLIED,
    BACKUP_UNITS,
    BUCKET_VARIABLES,
    CONFIGURATION,
    MEMBER_UNIT,
    NOTES,
    PROXY_OPTIONS,
    TLS,
    VARIABLES,
    Manifest,
)
from dualmode.commands.setup.host.members import DIAGNOSIS_PATH, LOADED_PATH, PROXY_HEALTH_PATH, REPORT_PATH, CallError
from dualmode.commands.setup.host.rules import Wait
from dualmode.commands.setup.host.turns import Cluster
from dualmode.commands.setup.host.undo import Files

_POLL_SECONDS: Final = 0.5
#: A member compares its TLS files with the loaded ones at most this often.
_RELOAD_SECONDS: Final = 1.0

#: Running members form a quorum in less time, unless something keeps them from it.
_QUORUM_SECONDS: Final = 30.0
#: A server that has opened its data finds a working cluster in a few seconds. After this long, its start has failed.
_STUCK_SECONDS: Final = 45.0
#: The longest reason for a wait that is printed.
_REASON_LENGTH: Final = 150
_BACKUP_URL: Final = "http://127.0.0.1:2382"

#: The backup job retries after a minute. One failure may only mean that a member was restarting.
_BACKUP_RETRY_SECONDS: Final = 90.0
#: How the backup job's status in systemd begins. The job may be of an earlier release than this program.
_BACKUPS_WORK: Final = "backups are up to date"
_BACKUP_STORED: Final = "the backup was taken, but"
_FIRST_BACKUP: Final = "the first backup has not been stored yet"


class UnfinishedError(Exception):
    """The host has stopped waiting. Repeating the command continues."""

    def __init__(self, wait: Wait) -> None:
        super().__init__(wait.reason)
        self.wait = wait


class _StartError(ValueError):
    """The member or the proxy has exited, or runs but cannot serve."""


class Application:
    """One run of a host file. Its methods raise ValueError, OSError or UnfinishedError."""

    def __init__(self, contents: Mapping[str, bytes], wait_seconds: float, is_in_background: bool) -> None:
        """`contents` are the files in the host file. Only a run in the background waits for other hosts' files."""
        self.file = Manifest.from_json(contents["manifest.json"])
        self._contents, self._wait_seconds, self._is_in_background = contents, wait_seconds, is_in_background
        self._build = machine.BUILDS / machine.build_name(self.file.program)
        self._tls: dict[str, bytes] = {}
        self._cut_off: list[str] = []
        self._awaits_restore = self._are_backups_proven = False
        self._backups_failed_at: float | None = None
        self._fallback_options: bytes | None = None
        self._loaded: dict[str, Any] = {}
        #: The lowest count of automatic restarts since this run's own restart, and since when the server is stuck.
        self._restarts = self._stuck_at = math.inf
        #: What has changed so far, or would change.
        self.changes: list[str] = []

    def check(self, scratch: Path, trial_build: Path | None) -> None:
        """Install the program beside the running one, or for a dry run in `trial_build`, and check the file with it."""
        if self.file.is_leaving:
            if not _is_set_up() and (units := removal.active_units([MEMBER_UNIT, *BACKUP_UNITS])):
                raise ValueError(
                    f"`setup` has not set up this machine; run `systemctl disable --now {' '.join(units)}`"
                )
            return
        build = self._build
        if not machine.is_built(build):
            machine.check_python()
            self._report(f"installing dualmode {self.file.release}")
            build = trial_build or build
            wheels = {Path(name).name: one for name, one in self._contents.items() if name.startswith("wheels/")}
            machine.build(build, wheels)
        if not trial_build:  # An operator can give the user a directory only once it exists.
            machine.create_user()
        checks = Checks(self.file, self._contents, build, scratch)
        self._cut_off, self._tls = checks.run(), checks.tls
        self._fallback_options, self._loaded = checks.fallback_options, checks.loaded

    def preview(self) -> None:
        """List in `changes` what `apply` would change, and print what it would wait for."""
        is_running, wait = machine.is_running(machine.unit_state(MEMBER_UNIT)), None
        if self.file.is_leaving:
            self.changes += ["stop the units"] * bool(removal.active_units([MEMBER_UNIT]))
            self.changes += ["delete the keys"] * bool(removal.secrets())
            wait = self._wait_before_leaving()
        else:
            self.changes += ["certificates"] * self._has_new_tls() + ["old CA"] * self._has_old_ca()
            restart = self._restart_reasons(MEMBER_UNIT, self._member_files())
            self.changes += [*restart, "restart"] if restart or self._holder_of_old_certificate() == MEMBER_UNIT else []
            self.changes += ["backup job"] * bool(self._backup_reasons())
            if restart and is_running and TLS.exists() and not self.file.is_proxy:
                survey = connect(self.file, TLS).survey()
                wait = rules.wait_before_restart(self.file, survey) if survey.members else Wait("a quorum")
        if wait:
            self._report(f"would wait for {wait.reason}")

    def apply(self) -> None:
        """Make the changes, and list them in `changes`."""
        if self.file.is_leaving and not _is_set_up():  # `APPLIED` would claim any data here for this cluster.
            return
        # `APPLIED` would hide that a member has been set up by hand since the record. Only a member's file has been
        # compared with that member's CAs.
        if not self.file.is_proxy and removal.RECORD.exists() and not removal.Removal(self.file, b"").recorded_owner:
            removal.RECORD.unlink()
        if machine.read(APPLIED) != self.file.to_json():
            machine.write(APPLIED, self.file.to_json(), 0o644)  # From now on, older files are refused.
        if self.file.is_leaving:
            self._leave()
            return
        if removal.RECORD.exists():  # It may name an earlier cluster, whose data is gone.
            removal.Removal(self.file, b"").remember()
        self._note(built_at=self.file.built_at, failure="")
        if machine.read(CONFIGURATION / "cluster.yml") != self._contents.get("cluster.yml", b""):
            _store({CONFIGURATION / "cluster.yml": (self._contents.get("cluster.yml", b""), 0o600)})
        had_backups = machine.unit_state(BACKUP_UNITS[0])["StatusText"] == _BACKUPS_WORK
        had_backups &= not _restart_due(BACKUP_UNITS[0]).exists()  # The job may still have earlier settings.
        if self._has_new_tls():
            self._switch_tls()
        cluster = connect(self.file, TLS)
        if reasons := self._restart_reasons(MEMBER_UNIT, self._member_files()):
            self._wait(lambda: self._take_turn(cluster))
            self._restart_member(reasons, cluster)
        try:
            self._wait(partial(self._finish, cluster, time.monotonic()))
        except _StartError as error:
            raise ValueError(self._undo(cluster, str(error))) from None
        self._apply_backup_job(had_backups)
        if not self.file.is_proxy:
            removal.Removal(self.file, b"").remember()
        if self._has_old_ca():
            self._drop_old_ca()
        if self.file.has_backup_job and not self._awaits_restore:
            self._wait(self._check_backup_job)

    def _note(self, **facts: object) -> None:
        notes = json.loads(machine.read(NOTES) or b"{}")
        if notes | facts != notes:
            machine.write(NOTES, json.dumps(notes | facts).encode(), machine.GROUP_READS)

    def _has_new_tls(self) -> bool:
        return any(machine.read(TLS / name) != content for name, content in self._tls.items())

    def _switch_tls(self) -> None:
        if self._cut_off and TLS.exists():
            cluster = connect(self.file, TLS)
            cluster.move_leader_from(self._cut_off, cluster.survey())
        if unit := self._holder_of_old_certificate():
            machine.write(_restart_due(unit), b"", 0o644)
        machine.install_tls(self._tls)
        self.changes.append("certificates")
        time.sleep(_RELOAD_SECONDS)  # The next host checks its certificates against the ones that this member uses.

    def _holder_of_old_certificate(self) -> str:
        """Return the unit, if any, whose open connections would keep a replaced certificate until it expires."""
        name = f"{self.file.pairs[-1]}.pem"
        is_replaced = machine.read(TLS / name) != self._tls.get(name, b"")
        if self.file.is_proxy:
            return MEMBER_UNIT * is_replaced
        is_continuous = "continuous" in self._backup_variables().get("BACKUP_FLAGS", "")
        # While a CA is awaited, any connection of the job would look like an application of root.
        return BACKUP_UNITS[0] * bool(self.file.awaited_key_id or (is_replaced and is_continuous))

    def _has_old_ca(self) -> bool:
        return self._tls["ca.pem"] != self._contents["tls/ca.pem"]

    def _drop_old_ca(self) -> None:
        file, tls = self.file, self._tls | {"ca.pem": self._contents["tls/ca.pem"]}
        with tempfile.NamedTemporaryFile(buffering=0) as new_ca:
            new_ca.write(tls["ca.pem"])
            cluster = connect(file, TLS, Path(new_ca.name))

        def attempt() -> Wait | None:
            peers = cluster.peers.request_all((host for host in file.hosts if host != file.host), "/version")
            reports = cluster.clients.request_all(file.hosts if file.awaited_key_id else (), LOADED_PATH)
            return rules.wait_before_dropping_ca(file, peers, reports)

        self._wait(attempt)
        machine.install_tls(tls)
        self.changes.append("old CA")
        time.sleep(_RELOAD_SECONDS)

    def _member_files(self) -> Files:
        variables = self._contents.get(BUCKET_VARIABLES.name, b"")
        return {
            BUCKET_VARIABLES: (variables, 0o600),
            self.file.options: (self._contents[self.file.options.name], machine.GROUP_READS),
            machine.UNITS / MEMBER_UNIT: (self._contents[f"units/{MEMBER_UNIT}"], 0o644),
            machine.DROP_IN: (file_texts.drop_in(self.file, bool(variables)).encode(), 0o644),
        }

    def _merged_variables(self) -> str:
        wanted = self._contents.get(VARIABLES.name, b"").decode()
        return file_texts.merged_variables(machine.read(VARIABLES).decode(), wanted)

    def _backup_variables(self) -> dict[str, str]:
        return file_texts.read_variables(self._merged_variables())

    def _backup_files(self) -> Files:
        units = {machine.UNITS / unit: (self._contents[f"units/{unit}"], 0o644) for unit in BACKUP_UNITS}
        return {VARIABLES: (self._merged_variables().encode(), 0o600), **units}

    def _backup_reasons(self) -> list[str]:
        if self.file.is_proxy:
            return []
        if self.file.has_backup_job:
            return self._restart_reasons(BACKUP_UNITS[0], self._backup_files())
        return _differing(self._backup_files()) + removal.active_units(BACKUP_UNITS)

    def _apply_backup_job(self, had_backups: bool) -> None:
        if reasons := self._backup_reasons():
            if self.file.has_backup_job:
                self._restart(BACKUP_UNITS[0], self._backup_files())
            else:
                removal.stop(reversed(BACKUP_UNITS))
                _store(self._backup_files())
                machine.run("systemctl", "daemon-reload")
            self._are_backups_proven = had_backups and VARIABLES.name not in reasons
            self.changes.append("backup job")
        url = self._backup_variables().get("BACKUP_METRICS_URL", _BACKUP_URL) if self.file.has_backup_job else ""
        self._note(backup_settings=self.file.backup_settings, backup_url=url)

    def _restart_reasons(self, unit: str, files: Files) -> list[str]:
        reasons, state = _differing(files), machine.unit_state(unit)
        if machine.PROGRAM.resolve() != (self._build / "bin/dualmode").resolve():
            reasons.append("program")
        if unit == MEMBER_UNIT and not reasons and not state["Job"]:  # An edit may have been loaded and then removed.
            wanted = machine.digest(files[self.file.options][0])
            reasons += ["the loaded options"] * (
                self._loaded.get("files", {}).get(str(self.file.options), wanted) != wanted
            )
        is_stopped = not machine.is_running(state) and not state["Job"]
        return reasons or ["the unit's state"] * (
            is_stopped or state["UnitFileState"] != "enabled" or _restart_due(unit).exists()
        )

    def _take_turn(self, cluster: Cluster) -> Wait | None:
        state = machine.unit_state(MEMBER_UNIT)
        if not machine.is_running(state) or self.file.is_proxy:
            return None
        return cluster.take_turn(is_starting=state["ActiveState"] != "active")

    def _restart_member(self, reasons: list[str], cluster: Cluster) -> None:
        self._report(f"starting the {self.file.role}")
        self.changes += [*reasons, "restart"]
        self._remember(cluster)
        installed = machine.read(self.file.options)
        if installed and file_texts.is_edited(installed.decode(errors="replace")):
            machine.write(self.file.options.with_suffix(".yml.edited"), installed, 0o600)
            machine.write(file_texts.FOUNDED, file_texts.FORBID_EMPTY.encode(), 0o644)
        if "program" in reasons:
            for unit in (MEMBER_UNIT, BACKUP_UNITS[0]):
                machine.write(_restart_due(unit), b"", 0o644)
            machine.link(machine.PROGRAM, self._build / "bin/dualmode")
        self._restart(MEMBER_UNIT, self._member_files())

    def _remember(self, cluster: Cluster) -> None:
        """Record what the server runs with. The record of an interrupted run stays, unless that run has succeeded."""
        state = machine.unit_state(MEMBER_UNIT)
        if self._fallback_options is None:
            undo.forget()
        elif state["ActiveState"] == "active" and (
            not undo.RECORD.exists() or (not _restart_due(MEMBER_UNIT).exists() and self._is_serving(cluster))
        ):
            files = {file: (machine.read(file), mode) for file, (_, mode) in self._member_files().items()}
            undo.remember(files | {self.file.options: (self._fallback_options, machine.GROUP_READS)})

    def _is_serving(self, cluster: Cluster) -> bool:
        state, path = machine.unit_state(MEMBER_UNIT), PROXY_HEALTH_PATH if self.file.is_proxy else "/readyz"
        return (
            state["ActiveState"] == "active"
            and not state["Job"]
            and cluster.clients.request(self.file.host, path).is_ok
        )

    def _restart(self, unit: str, files: Files) -> None:
        machine.write(_restart_due(unit), b"", 0o644)
        _store(files)
        machine.run("systemctl", "enable", "--no-reload", unit)
        machine.run("systemctl", "daemon-reload")
        machine.run("systemctl", "restart", "--no-block", unit)  # systemd finishes this even if this process is killed.
        _restart_due(unit).unlink()

    def _undo(self, cluster: Cluster, reason: str) -> str:
        """Start the server with what it had before, if that is recorded. Return the message of this run's failure."""
        role, previous = self.file.role, undo.recall(self.file)
        failure = f"the {role} does not start with this file: {reason}"
        if previous is None:
            return f"{failure}\nIt was not running before, so nothing was put back"
        self._note(failure=reason)
        machine.write(_restart_due(MEMBER_UNIT), b"", 0o644)
        if previous.program:
            machine.link(machine.PROGRAM, previous.program)
        self._restart(MEMBER_UNIT, previous.files)
        self.changes = ["certificates"] * ("certificates" in self.changes) + ["restart"]
        outcome, self._restarts = "does not serve with them either; see `journalctl -u dualmode`", math.inf

        def attempt() -> Wait | None:
            self._check_running()
            return None if self._is_serving(cluster) else Wait(f"the {role} to serve as before")

        with suppress(_StartError, UnfinishedError):
            self._wait(attempt)
            undo.forget()
            cluster.end_turn()
            outcome = "serves again"
        what = "options and program" if previous.program else "options, but not its program, which is too old or gone"
        return (
            f"{failure}\nIt has its previous {what}, and {outcome}. Correct the cause, and run `dualmode setup build` "
            "before you apply any other host's file"
        )

    def _check_running(self) -> dict[str, str]:
        """Return the unit's state. Raises _StartError if its process has exited."""
        state = machine.unit_state(MEMBER_UNIT)
        restarts = int(state.get("NRestarts") or 0)
        self._restarts = min(self._restarts, restarts)
        # One automatic restart may have been due before this run's own.
        if restarts > self._restarts + 1 or (not machine.is_running(state) and not state["Job"]):
            raise _StartError(rules.reason_in(machine.journal(MEMBER_UNIT)))
        return state

    def _check_progress(self, is_stuck: bool, reason: str) -> None:
        """Raise _StartError if a server that has served before this change has been stuck for too long."""
        self._stuck_at = min(self._stuck_at, time.monotonic()) if is_stuck else math.inf
        if time.monotonic() - self._stuck_at > _STUCK_SECONDS and undo.RECORD.exists():
            raise _StartError(f"it runs, but has not served for {_STUCK_SECONDS:g} s ({reason})")

    def _keep_changes(self) -> None:
        """Give up the undo, and delete the builds before the previous one."""
        if (previous := undo.recall(self.file)) and previous.program != self._build / "bin/dualmode":
            machine.remove_builds({self._build, *(previous.program.parents if previous.program else ())})
        undo.forget()

    def _finish(self, cluster: Cluster, began_at: float) -> Wait | None:
        state = self._check_running()
        if self.file.is_proxy:
            return self._finish_proxy(cluster)
        file, survey = self.file, cluster.survey()
        if not survey.members:
            self._stuck_at = math.inf
            others = cluster.peers.request_all((host for host in file.hosts if host != file.host), "/version")
            if absent := [host for host, response in others.items() if response.is_silent or response.is_refused]:
                return Wait(f"{', '.join(absent)} ({others[absent[0]].summary})", needs_other_file=True)
            findings = cluster.clients.request(file.host, DIAGNOSIS_PATH).json().get("findings", ())
            if any(one["problem"] == "awaiting-restore" for one in findings):
                self._report("the cluster is empty, and waits for `dualmode restore`")
                self._awaits_restore = True
                self._keep_changes()
                return None
            if time.monotonic() - began_at > _QUORUM_SECONDS:  # The other members may need their new options too.
                return Wait(f"a quorum ({state['StatusText']})", needs_other_file=True)
        elif not survey.is_ready(file.host):
            status = "" if state["ActiveState"] == "deactivating" else state["StatusText"]
            health, report = survey.health[file.host], cluster.peers.request(file.host, REPORT_PATH)
            self._check_progress(rules.is_stuck(status, report, health), f"{health.summary}; {status}")
        removing = cluster.remove_departed(survey)
        if state["ActiveState"] != "active" or state["Job"] or file.host not in survey.voters:
            has_status = state["ActiveState"] != "deactivating" and state["StatusText"]
            serving = Wait("the member to serve" + (f" ({state['StatusText']})" if has_status else ""))
            return serving if undo.RECORD.exists() else removing or serving
        if not survey.is_ready(file.host):
            return survey.wait_for(file.host)
        self._keep_changes()
        cluster.end_turn()
        return removing or self._enable_authentication(cluster)

    def _finish_proxy(self, cluster: Cluster) -> Wait | None:
        if self._is_serving(cluster):
            self._keep_changes()
            return None
        health = cluster.clients.request(self.file.host, PROXY_HEALTH_PATH)
        if health.is_ok or machine.unit_state(MEMBER_UNIT)["Job"]:
            return Wait("the proxy to start")
        members = cluster.clients.request_all(self.file.hosts, "/readyz")
        if not any(response.is_ok for response in members.values()):
            self._stuck_at = math.inf
            return Wait(
                f"a member ({self.file.hosts[0]}: {members[self.file.hosts[0]].summary})", needs_other_file=True
            )
        self._check_progress(is_stuck=True, reason=health.summary)
        return Wait(f"the proxy to serve ({health.summary})")

    def _enable_authentication(self, cluster: Cluster) -> Wait | None:
        try:
            if self.file.enables_auth and not accounts.is_auth_enabled(cluster.call):
                accounts.run_steps(cluster.call, accounts.user_steps(cluster.call, "root", {}))
                cluster.call("auth/enable")
                self.changes.append("authentication")
        except CallError as error:
            return Wait(f"authentication ({error})")
        return None

    def _check_backup_job(self) -> Wait | None:
        """Return None once the job has stored a backup, which alone proves its location and credentials."""
        state, failure = machine.unit_state(BACKUP_UNITS[0]), "the file is applied, but the backup job has failed"
        if not machine.is_running(state) and not state["Job"]:
            raise ValueError(f"{failure}; see `journalctl -u dualmode-backup`")
        status = "" if state["Job"] else state["StatusText"]
        # A large store's first backup after an upgrade can take longer than the wait.
        if status == _BACKUPS_WORK or (self._are_backups_proven and status.startswith(_FIRST_BACKUP)):
            return None
        # After a change of certificates alone, waiting would delay a revocation on the next host.
        if status.startswith(_BACKUP_STORED) or (self.changes and set(self.changes) <= {"certificates", "old CA"}):
            self._report(f"warning: the backup job: {status or 'starting'}")
            return None
        if status and not status.startswith(_FIRST_BACKUP):
            if self._backups_failed_at is None:
                self._backups_failed_at = time.monotonic()
            if time.monotonic() - self._backups_failed_at >= _BACKUP_RETRY_SECONDS:
                raise ValueError(f"{failure}: {status}. Its settings are under `backup` in cluster.yml")
        return Wait(f"the backup job ({status or 'starting'})")

    def _wait_before_leaving(self) -> Wait | None:
        if not machine.is_running(machine.unit_state(MEMBER_UNIT)) or PROXY_OPTIONS.exists():
            return None
        if not TLS.exists():
            raise ValueError(
                "`setup` has not set up this machine; run `systemctl disable --now dualmode dualmode-backup`"
            )
        return rules.wait_before_leaving(self.file, connect(self.file, TLS).survey())

    def _leave(self) -> None:
        self._wait(self._wait_before_leaving)
        stored, secrets = removal.Removal(self.file, b""), removal.secrets()
        self.changes += ["stopped the units"] * removal.stop([*reversed(BACKUP_UNITS), MEMBER_UNIT])
        self.changes += stored.delete({"keys": secrets})
        for line in stored.remaining():
            self._report(line)

    def _wait(self, attempt: Callable[[], Wait | None]) -> None:
        deadline, reported = time.monotonic() + self._wait_seconds, ""
        while wait := attempt():
            if (wait.needs_other_file and not self._is_in_background) or time.monotonic() > deadline:
                raise UnfinishedError(wait)
            if (kind := re.sub(r"\b\d+\b", "", wait.reason)) != reported:  # A rising count is no news.
                reported, is_long = kind, len(wait.reason) > _REASON_LENGTH
                self._report(f"waiting for {wait.reason[:_REASON_LENGTH]}{'...' * is_long}")
            time.sleep(_POLL_SECONDS)

    def _report(self, text: str) -> None:
        print(f"{self.file.host}: {text}", file=sys.stderr, flush=True)


def _is_set_up() -> bool:
    """Return whether the machine has evidence of its cluster, with which `check_cluster` has compared the file."""
    return APPLIED.exists() or (TLS / "ca.pem").exists()


def _differing(files: Files) -> list[str]:
    return [file.name for file, (content, _) in files.items() if machine.read(file) != content]


def _store(files: Files) -> None:
    for file, (content, mode) in files.items():
        if machine.read(file) != content:
            machine.write(file, content, mode) if content else file.unlink()


def _restart_due(unit: str) -> Path:
    """Return the file that exists from a unit's first change until systemd has accepted its restart."""
    return CONFIGURATION / f".restart-{unit}"
