"""A machine in a directory, with real files under a simulated systemd."""

import json
import os
import pwd
import shutil
from pathlib import Path
from unittest import mock

from dualmode.commands.setup.host import applying, checking, file_texts, machine, manifest, program, removal, undo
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
        for module in (applying, checking, file_texts, machine, manifest, program, removal, undo):
            for name, value in vars(module).copy().items():
                if isinstance(value, Path):
                    monkeypatch.setattr(module, name, root / value.relative_to("/"))
        for path in (machine.PROGRAM, machine.BUILDS, program._RUNTIME):
            path.parent.mkdir(parents=True)
        monkeypatch.setattr(machine, "has_address", lambda _: True)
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
        fields = {"oldest_peer": "0.13.0", "enables_auth": False, "authorities": ["ours"]} | fields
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

    def run_file(self, flags="", authorities=("ours",), host="m1", **fields):
        """Run a file's command line, and return the changes. An installation ends after its identity checks."""
        contents = {"manifest.json": Manifest(host, HOSTS, authorities=list(authorities), **fields).to_json()}
        application = applying.Application(contents, 600, is_in_background=False)
        if not application.file.is_leaving:
            application.check = application.apply = lambda *_: None
        with mock.patch.object(program.fcntl, "flock"):  # The lock lasts as long as the process.
            program._run(application, contents, program._parser().parse_args(flags.split()))
        return application.changes

    def files(self):
        return {str(one.relative_to(self.root)): one.read_bytes() for one in self.root.rglob("*") if one.is_file()}
