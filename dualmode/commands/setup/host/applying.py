"""The steps that make this machine match its host file.

check       refuse a file that would do harm, before any change to the member
tls         switch one link; this waits for no other host, so that nothing delays a revocation
member      change the options, the unit and the program, and restart, while the other members are ready
backups     change the backup job, and restart it
finish      wait until the member is a ready voter, remove departed members, and enable authentication
old CA      stop trusting it, once all hosts present certificates from the new one
confirm     wait until the backup job has stored a backup
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from dualmode.commands.setup.host import accounts, file_texts, machine, rules
from dualmode.commands.setup.host.checking import APPLIED, OPTIONS, VARIABLES, Checks, connect
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, CONFIGURATION, MEMBER_UNIT, TLS, Manifest
from dualmode.commands.setup.host.members import DIAGNOSIS_PATH, LOADED_PATH, CallError
from dualmode.commands.setup.host.rules import Wait
from dualmode.commands.setup.host.turns import Cluster

_POLL_SECONDS: Final = 0.5
#: A member compares its TLS files with the loaded ones at most this often.
_RELOAD_SECONDS: Final = 1.0

#: Running members form a quorum in less time, unless something keeps them from it.
_QUORUM_SECONDS: Final = 30.0

#: The backup job retries after a minute. One failure may only mean that a member was restarting.
_BACKUP_RETRY_SECONDS: Final = 90.0
#: How the backup job's status in systemd begins. The job may be of an earlier release than this program.
_BACKUPS_WORK: Final = "backups are up to date"
_BACKUP_STORED: Final = "the backup was taken, but"
_FIRST_BACKUP: Final = "the first backup has not been stored yet"

#: The contents and the mode of each file.
_Files = dict[Path, tuple[bytes, int]]


class UnfinishedError(Exception):
    """The host has stopped waiting. Repeating the command continues."""

    def __init__(self, wait: Wait) -> None:
        super().__init__(wait.reason)
        self.wait = wait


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
        #: What has changed so far, or would change.
        self.changes: list[str] = []

    def check(self, scratch: Path, trial_build: Path | None) -> None:
        """Install the program beside the running one, or for a dry run in `trial_build`, and check the file with it."""
        if self.file.is_leaving:
            return
        build = self._build
        if not machine.is_built(build):
            machine.check_python()
            self._report(f"installing dualmode {self.file.release}")
            build = trial_build or build
            wheels = {Path(name).name: one for name, one in self._contents.items() if name.startswith("wheels/")}
            machine.build(build, wheels)
        checks = Checks(self.file, self._contents, build, scratch)
        self._cut_off, self._tls = checks.run(), checks.tls

    def preview(self) -> None:
        """List in `changes` what `apply` would change, and print what it would wait for."""
        is_running, wait = machine.is_running(machine.unit_state(MEMBER_UNIT)), None
        if self.file.is_leaving:
            self.changes += ["stop the member"] * self._has_member()
            wait = self._wait_before_leaving()
        else:
            self.changes += ["certificates"] * self._has_new_tls() + ["old CA"] * self._has_old_ca()
            restart = self._restart_reasons(MEMBER_UNIT, self._member_files())
            self.changes += [*restart, "restart"] if restart else []
            self.changes += ["backup job"] * bool(self._restart_reasons(BACKUP_UNITS[0], self._backup_files()))
            if restart and is_running and TLS.exists():
                survey = connect(self.file, TLS).survey()
                wait = rules.wait_before_restart(self.file, survey) if survey.members else Wait("a quorum")
        if wait:
            self._report(f"would wait for {wait.reason}")

    def apply(self) -> None:
        """Make the changes, and list them in `changes`."""
        if machine.read(APPLIED) != self.file.to_json():
            machine.write(APPLIED, self.file.to_json(), 0o644)  # From now on, older files are refused.
        if self.file.is_leaving:
            self._leave()
            return
        machine.create_user()
        if machine.read(CONFIGURATION / "cluster.yml") != self._contents["cluster.yml"]:
            machine.write(CONFIGURATION / "cluster.yml", self._contents["cluster.yml"], 0o600)
        had_backups = machine.unit_state(BACKUP_UNITS[0])["StatusText"] == _BACKUPS_WORK
        had_backups &= not _restart_due(BACKUP_UNITS[0]).exists()  # The job may still have earlier settings.
        if self._has_new_tls():
            self._switch_tls()
        cluster = connect(self.file, TLS)
        if reasons := self._restart_reasons(MEMBER_UNIT, self._member_files()):
            self._wait(lambda: self._take_turn(cluster))
            self._restart_member(reasons)
        if reasons := self._restart_reasons(BACKUP_UNITS[0], self._backup_files()):
            self._restart(BACKUP_UNITS[0], self._backup_files())
            self._are_backups_proven = had_backups and VARIABLES.name not in reasons
            self.changes.append("backup job")
        self._wait(partial(self._finish, cluster, time.monotonic()))
        if self._has_old_ca():
            self._drop_old_ca()
        if not self._awaits_restore:
            self._wait(self._check_backup_job)

    def _has_new_tls(self) -> bool:
        return any(machine.read(TLS / name) != content for name, content in self._tls.items())

    def _switch_tls(self) -> None:
        if self._cut_off and TLS.exists():
            cluster = connect(self.file, TLS)
            cluster.move_leader_from(self._cut_off, cluster.survey())
        if self.file.awaited_key_id:  # The job's open connections would look like an application of root.
            machine.write(_restart_due(BACKUP_UNITS[0]), b"", 0o644)
        machine.install_tls(self._tls)
        self.changes.append("certificates")
        time.sleep(_RELOAD_SECONDS)  # The next host checks its certificates against the ones that this member uses.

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

    def _member_files(self) -> _Files:
        return {
            OPTIONS: (self._contents["member.yml"], machine.GROUP_READS),
            machine.UNITS / MEMBER_UNIT: (self._contents[f"units/{MEMBER_UNIT}"], 0o644),
            machine.UNITS / f"{MEMBER_UNIT}.d/setup.conf": (file_texts.drop_in(self.file.directories).encode(), 0o644),
        }

    def _backup_files(self) -> _Files:
        variables = file_texts.merged_variables(machine.read(VARIABLES).decode(), self._contents["client.env"].decode())
        units = {machine.UNITS / unit: (self._contents[f"units/{unit}"], 0o644) for unit in BACKUP_UNITS}
        return {VARIABLES: (variables.encode(), 0o600), **units}

    def _restart_reasons(self, unit: str, files: _Files) -> list[str]:
        reasons = [file.name for file, (content, _) in files.items() if machine.read(file) != content]
        if machine.PROGRAM.resolve() != (self._build / "bin/dualmode").resolve():
            reasons.append("program")
        state = machine.unit_state(unit)
        is_stopped = not machine.is_running(state) and not state["Job"]
        return reasons or ["the unit's state"] * (
            is_stopped or state["UnitFileState"] != "enabled" or _restart_due(unit).exists()
        )

    def _take_turn(self, cluster: Cluster) -> Wait | None:
        state = machine.unit_state(MEMBER_UNIT)
        if not machine.is_running(state):
            return None
        return cluster.take_turn(is_starting=state["ActiveState"] != "active")

    def _restart_member(self, reasons: list[str]) -> None:
        self._report("starting the member")
        self.changes += [*reasons, "restart"]
        if (installed := machine.read(OPTIONS)) and file_texts.is_edited(installed.decode(errors="replace")):
            machine.write(OPTIONS.with_suffix(".yml.edited"), installed, 0o600)
            machine.write(file_texts.FOUNDED, file_texts.FORBID_EMPTY.encode(), 0o644)
        previous = machine.PROGRAM.resolve().parents[1]
        if "program" in reasons:
            for unit in (MEMBER_UNIT, BACKUP_UNITS[0]):
                machine.write(_restart_due(unit), b"", 0o644)
            machine.link(machine.PROGRAM, self._build / "bin/dualmode")
        self._restart(MEMBER_UNIT, self._member_files())
        if "program" in reasons:
            machine.remove_builds({self._build, previous})

    def _restart(self, unit: str, files: _Files) -> None:
        machine.write(_restart_due(unit), b"", 0o644)
        for file, (content, mode) in files.items():
            if machine.read(file) != content:
                machine.write(file, content, mode)
        machine.run("systemctl", "enable", "--no-reload", unit)
        machine.run("systemctl", "daemon-reload")
        machine.run("systemctl", "restart", "--no-block", unit)  # systemd finishes this even if this process is killed.
        _restart_due(unit).unlink()

    def _finish(self, cluster: Cluster, began_at: float) -> Wait | None:
        file, state = self.file, machine.unit_state(MEMBER_UNIT)
        if not machine.is_running(state) and not state["Job"]:
            raise ValueError("the member does not run; `journalctl -u dualmode` has the reason")
        survey = cluster.survey()
        if wait := cluster.remove_departed(survey):
            return wait
        if not survey.members:
            others = cluster.peers.request_all((host for host in file.hosts if host != file.host), "/version")
            if absent := [host for host, response in others.items() if response.is_silent or response.is_refused]:
                return Wait(f"{', '.join(absent)} ({others[absent[0]].summary})", needs_other_file=True)
            findings = cluster.clients.request(file.host, DIAGNOSIS_PATH).json().get("findings", ())
            if any(one["problem"] == "awaiting-restore" for one in findings):
                self._report("the cluster is empty, and waits for `dualmode restore`")
                self._awaits_restore = True
                return None
            if time.monotonic() - began_at > _QUORUM_SECONDS:  # The other members may need their new options too.
                return Wait(f"a quorum ({state['StatusText']})", needs_other_file=True)
        if state["ActiveState"] != "active" or state["Job"] or file.host not in survey.voters:
            has_status = state["ActiveState"] != "deactivating" and state["StatusText"]
            return Wait("the member to serve" + (f" ({state['StatusText']})" if has_status else ""))
        if not survey.is_ready(file.host):
            return survey.wait_for(file.host)
        cluster.end_turn()
        try:
            if file.enables_auth and not accounts.is_auth_enabled(cluster.call):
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

    def _has_member(self) -> bool:
        state = machine.unit_state(MEMBER_UNIT)
        return machine.is_running(state) or state["UnitFileState"] == "enabled"

    def _wait_before_leaving(self) -> Wait | None:
        if not machine.is_running(machine.unit_state(MEMBER_UNIT)):
            return None
        if not TLS.exists():
            raise ValueError(
                "`setup` has not set up this machine; run `systemctl disable --now dualmode dualmode-backup`"
            )
        return rules.wait_before_leaving(self.file, connect(self.file, TLS).survey())

    def _leave(self) -> None:
        if self._has_member():
            self._wait(self._wait_before_leaving)
            machine.run("systemctl", "stop", BACKUP_UNITS[2], BACKUP_UNITS[0], MEMBER_UNIT)
            machine.run("systemctl", "disable", BACKUP_UNITS[0], MEMBER_UNIT)
            self.changes.append("stopped the member")
            self._report("this machine still has its data and its backups; erase them before you give it away")

    def _wait(self, attempt: Callable[[], Wait | None]) -> None:
        deadline, reported = time.monotonic() + self._wait_seconds, ""
        while wait := attempt():
            if (wait.needs_other_file and not self._is_in_background) or time.monotonic() > deadline:
                raise UnfinishedError(wait)
            if wait.reason != reported:
                self._report(f"waiting for {(reported := wait.reason)}")
            time.sleep(_POLL_SECONDS)

    def _report(self, text: str) -> None:
        print(f"{self.file.host}: {text}", file=sys.stderr, flush=True)


def _restart_due(unit: str) -> Path:
    """Return the file that exists from a unit's first change until systemd has accepted its restart."""
    return CONFIGURATION / f".restart-{unit}"
