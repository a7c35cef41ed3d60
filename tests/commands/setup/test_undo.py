"""A change that prevents a start, and removal, with real files under a simulated systemd."""

import itertools
import json
import os
import pwd
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from dualmode.commands.setup.host import applying, file_texts, machine, manifest, read_installed, removal, rules, undo
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, MEMBER_UNIT, Manifest
from dualmode.commands.setup.host.members import REPORT_PATH, Response
from dualmode.commands.setup.host.rules import Member, Survey

HOSTS = ["m1", "m2", "m3"]
ERROR = json.dumps({"level": "fatal", "msg": "cannot listen"})


class Killed(BaseException):
    """The end of a host file's process."""


class Host:
    """The machine m1 in a directory, its systemd, its clock and the cluster.

    The member exits if its options or its program are named `exits`, and never serves if its options are `stuck`.
    """

    def __init__(self, root, monkeypatch):
        self.root, self.now, self.steps_left = root, 0.0, float("inf")
        self.running, self.units, self.releases = None, set(), {}
        self.status, self.report = "waiting to start", Response(200, '{"hasLeader": false}')
        self.clients = self.peers = self
        for module in (applying, file_texts, machine, manifest, removal, undo):
            for name, value in vars(module).copy().items():
                if isinstance(value, Path):
                    monkeypatch.setattr(module, name, root / value.relative_to("/"))
        machine.PROGRAM.parent.mkdir(parents=True)
        monkeypatch.setattr(machine, "USER", pwd.getpwuid(os.geteuid()).pw_name)
        monkeypatch.setattr(shutil, "chown", lambda *_, **__: None)
        monkeypatch.setattr(os, "fsync", lambda _: self.step())
        for name in ("run", "unit_state"):
            monkeypatch.setattr(machine, name, getattr(self, name))
        monkeypatch.setattr(applying, "time", self)
        monkeypatch.setattr(applying, "connect", lambda *_: self)

    def step(self):
        self.steps_left -= 1
        if self.steps_left < 0:
            raise Killed

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def run(self, *words, **_):
        self.step()
        if words[0] == "journalctl":
            return ERROR
        if words[1] == "version":
            return f"dualmode Version: {self.releases[self.program]}\nPython Version: 3.13"
        if words[1] in ("restart", "disable"):
            (self.units.add if words[1] == "restart" else self.units.discard)(words[-1])
        if words[1] == "restart" and words[-1] == MEMBER_UNIT:
            self.running = (manifest.MEMBER_OPTIONS.read_text().split()[-1], self.program)
        return ""

    @property
    def program(self):
        return machine.PROGRAM.resolve().parents[1].name.partition("-")[0]

    def unit_state(self, unit):
        state = "inactive" if unit not in self.units else "active"
        if unit == MEMBER_UNIT and unit in self.units and "exits" in self.running:
            state = "failed"
        enabled = "enabled" * (unit in self.units)
        status = self.status if unit == MEMBER_UNIT else "backups are up to date"
        return {"ActiveState": state, "SubState": "", "UnitFileState": enabled, "StatusText": status, "Job": ""}

    def request(self, host, path):
        if path == REPORT_PATH:
            return self.report
        return Response(503, "not ready") if host == "m1" and {"exits", "stuck"} & {*self.running} else Response(200)

    def survey(self):
        return Survey([Member(host) for host in HOSTS], {host: self.request(host, "/readyz") for host in HOSTS})

    def take_turn(self, is_starting):
        return None

    def remove_departed(self, survey):
        return None

    def end_turn(self):
        pass

    def apply(self, options, program="first", crl="none", release="0.14.0", has_moved=False, **fields):
        fields = {"oldest_peer": "0.13.0", "enables_auth": False} | fields
        file = Manifest("m1", HOSTS, program=program, release=release, **fields)
        contents = {f"units/{unit}": program.encode() for unit in (MEMBER_UNIT, *BACKUP_UNITS)}
        contents |= {"manifest.json": file.to_json(), "member.yml": file_texts.with_checksum(options).encode()}
        contents |= {"cluster.yml": b"secret", "client.env": b"AWS_KEY=secret\n", "tls/ca.pem": b"CA"}
        application = applying.Application(contents, 600, is_in_background=False)
        self.releases[program] = release
        (application._build / "bin").mkdir(parents=True, exist_ok=True)
        (application._build / "bin/dualmode").touch()
        application._tls = {"ca.pem": b"CA", "crl.pem": crl.encode(), "peer-key.pem": b"secret"}
        application._fallback_options = None if has_moved else machine.read(file.options)
        application.apply()
        return application.changes

    def files(self):
        return {str(one.relative_to(self.root)): one.read_bytes() for one in self.root.rglob("*") if one.is_file()}


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch)
    host.apply("good")
    return host


@pytest.mark.parametrize(
    ("options", "program", "reason"),
    [("exits", "first", "cannot listen"), ("other", "exits", "cannot listen"), ("stuck", "second", "not ready")],
)
def test_a_failed_start_brings_back_all_but_the_revoked_certificates(host, options, program, reason):
    with pytest.raises(ValueError, match=f"(?s){reason}.*options and program, and serves again"):
        host.apply(options, program, crl="anna")
    assert (host.running, host.files()["etc/systemd/system/dualmode.service"]) == (("good", "first"), b"first")
    assert ((manifest.TLS / "crl.pem").read_text(), host.now < 60) == ("anna", True)
    assert reason in json.loads(manifest.NOTES.read_text())["failure"]
    host.apply("corrected", "second", crl="anna")
    assert (host.running, json.loads(manifest.NOTES.read_text())["failure"]) == (("corrected", "second"), "")


def test_a_file_can_be_killed_at_any_step_of_its_undo(tmp_path, monkeypatch):
    for steps in itertools.count():
        with monkeypatch.context() as patch:
            host = Host(tmp_path / str(steps), patch)
            host.apply("good")
            host.steps_left = steps
            with suppress(Killed, ValueError):
                host.apply("exits", "second", crl="anna")
            was_killed, host.steps_left = host.steps_left < 0, float("inf")
            with pytest.raises(ValueError, match="serves again"):
                host.apply("other", "exits", crl="anna, bob")
            assert (host.running, (manifest.TLS / "crl.pem").read_text()) == (("good", "first"), "anna, bob"), steps
        if not was_killed:
            break
    assert steps > 30


def test_a_program_that_may_not_open_the_data_is_not_put_back(host):
    with pytest.raises(ValueError, match="but not its program"):
        host.apply("exits", "second", release="0.16.0", oldest_peer="0.15.0")
    assert (host.running, host.files()["etc/systemd/system/dualmode.service"]) == (("good", "second"), b"second")


def test_options_that_would_start_a_member_without_its_moved_data_are_not_put_back(host):
    with pytest.raises(ValueError, match=r"(?s)cannot listen.*nothing was put back"):
        host.apply("exits", has_moved=True)
    assert host.running == ("exits", "first")


@pytest.mark.parametrize(
    ("status", "report"),
    [
        pytest.param("", Response(0), id="loads its program"),
        pytest.param("waiting", Response(503), id="opens its data"),
        pytest.param("waiting", Response(0, is_timed_out=True), id="is busy"),
        pytest.param("waiting", Response(200, '{"hasLeader": true}'), id="catches up"),
    ],
)
def test_a_slow_member_is_given_time(host, status, report):
    host.status, host.report = status, report
    with pytest.raises(applying.UnfinishedError):
        host.apply("stuck")
    assert host.running == ("stuck", "first")


def test_an_upgrade_keeps_only_the_previous_build(host):
    for program in ("second", "third"):
        host.apply("good", program)
    host.apply("other", "third")
    assert sorted(one.name.partition("-")[0] for one in machine.BUILDS.iterdir()) == ["second", "third"]
    assert host.apply("other", "third") == []


def test_options_from_before_setup_return_with_the_new_trust(tmp_path):
    section = "peer-transport-security"
    files = {"old": {"crl-file": "/old.pem", "allowed-cn": "a"}, "new": {"crl-file": "/new.pem", "allowed-cn": "b"}}
    for name, values in files.items():
        (tmp_path / name).write_text(yaml.safe_dump({"name": name, "election-timeout": 900, section: values}))
    command = [sys.executable, "-c", Path(read_installed.__file__).read_text(), tmp_path / "old", tmp_path / "new"]
    fallback = yaml.safe_load(json.loads(subprocess.check_output(command))["fallback"])
    assert fallback == {"name": "old", "election-timeout": 900, section: {"crl-file": "/new.pem", "allowed-cn": "a"}}


def test_the_journals_reason_leaves_out_ordinary_lines():
    lines = [json.dumps({"level": level, "msg": level}) for level in ("info", "warn")]
    assert (
        rules.reason_in("\n".join([ERROR, *lines, ERROR, "RuntimeError: plain"])) == "cannot listen RuntimeError: plain"
    )


def test_only_the_chosen_hosts_run_the_backup_job(host):
    assert (host.apply("good", has_backup_job=False), host.units) == (["backup job"], {MEMBER_UNIT})
    assert (host.apply("good", has_backup_job=False), json.loads(manifest.NOTES.read_text())["backup_url"]) == ([], "")
    assert (host.apply("good"), host.units) == (["backup job"], {MEMBER_UNIT, BACKUP_UNITS[0]})


@pytest.mark.parametrize(("deletes_data", "deletes_backups"), [*itertools.product((False, True), repeat=2)])
def test_removal_keeps_the_data_and_the_backups_unless_asked(host, deletes_data, deletes_backups):
    kept = {manifest.DATA / "member": not deletes_data, manifest.DEFAULT_BACKUPS / "a.db": not deletes_backups}
    kept[manifest.TLS.resolve() / "ca-key.pem"] = True
    for file in kept:
        machine.write(file, b"kept", 0o600)
    before, stored = host.files(), removal.Removal(Manifest("m1", HOSTS), b"")
    changes = stored.uninstall(deletes_data, deletes_backups, is_dry_run=True)
    assert (host.files(), len(host.units)) == (before, 2)
    assert stored.uninstall(deletes_data, deletes_backups, is_dry_run=False) == changes
    expected = sorted(file for file, is_kept in kept.items() if is_kept)
    assert (sorted(host.root / name for name in host.files()), host.units) == (expected, set())
    assert sorted(Path(line.split()[1]) for line in stored.remaining()) == [file.parent for file in expected]
    assert stored.uninstall(deletes_data, deletes_backups, is_dry_run=False) == []


def test_backups_inside_the_data_directory_are_not_deleted_with_the_data(host):
    machine.write(manifest.DATA / "backups/a.db", b"kept", 0o600)
    manifest.VARIABLES.write_text(f"BACKUP_LOCATION={manifest.DATA}/backups\n")
    removal.Removal(Manifest("m1", HOSTS), b"").uninstall(deletes_data=True, deletes_backups=False, is_dry_run=False)
    assert list(host.files().values()) == [b"kept"]


def test_a_removed_host_keeps_no_secret_but_its_data(host, capsys):
    machine.write(manifest.DATA / "member", b"data", 0o600)
    assert host.apply("good", removed=["m1"]) == ["stopped the units", "deleted the keys"]
    assert not any(b"secret" in content for content in host.files().values())
    assert f"kept: {manifest.DATA} has the data" in capsys.readouterr().err
