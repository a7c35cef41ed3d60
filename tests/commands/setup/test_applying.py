"""The last steps of a host file, on a machine that is simulated."""

import json
from base64 import b64encode
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from dualmode.backups.recording.status import JobStatus
from dualmode.commands.setup.host import applying, checking, machine, removal
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, INTERIM_CAS, TLS, Manifest
from dualmode.commands.setup.host.members import Response
from dualmode.commands.setup.host.rules import Wait

PENDING = JobStatus(3600, print).problem()
STORED = "backups are up to date"
FAILED = "the backup failed and will be retried: s3://bucket: no such bucket"
DOUBTFUL = "the backup was taken, but an older backup could not be deleted"


class Host:
    """A machine whose member is up to date, and its clock."""

    def __init__(self, monkeypatch):
        self.now, self.has_new_tls = 0.0, False
        #: The backup job's status from each second on. None means that the job has exited.
        self.job = {0: STORED}
        monkeypatch.setattr(applying, "time", self)
        #: The CA files that were installed, and the response of each host to a caller that trusts only the new CA.
        self.installed, self.responses = [], {}
        self.peers = self.clients = self
        monkeypatch.setattr(applying, "connect", self.connect)
        monkeypatch.setattr(machine, "install_tls", lambda files: self.installed.append(files["ca.pem"]))
        monkeypatch.setattr(machine, "unit_state", self.unit_state)
        self.written = []
        monkeypatch.setattr(machine, "write", lambda file, content, mode: self.written.append(file.name))
        monkeypatch.setattr(machine, "create_user", lambda: None)
        monkeypatch.setattr(removal, "RECORD", SimpleNamespace(exists=lambda: False))
        monkeypatch.setattr(removal.Removal, "remember", lambda _: None)
        for name in ("run", "link"):
            monkeypatch.setattr(machine, name, lambda *words: pytest.fail(f"the real machine would get {words}"))
        monkeypatch.setattr(machine, "read", lambda _: b"")
        for name in ("_restart_reasons", "_member_files", "_backup_files", "_finish"):
            monkeypatch.setattr(applying.Application, name, lambda *_: None)
        monkeypatch.setattr(applying.Application, "_has_new_tls", lambda _: self.has_new_tls)

    def connect(self, file, directory, ca=None):
        self.trusted = ca.read_bytes() if ca else b"installed"
        return self

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def unit_state(self, unit):
        assert unit == BACKUP_UNITS[0]
        text = self.job[max(second for second in self.job if second <= self.now)]
        state = {"ActiveState": "active", "SubState": "auto-restart" if text is None else "running"}
        return state | {"StatusText": text or "", "Job": ""}

    def request_all(self, hosts, path):
        assert self.trusted == b"new"
        return {host: self.responses.get(host, listing()) for host in hosts}

    def apply(self, cas=b"new", **fields):
        file = Manifest("m1", ["m1", "m2", "m3"], **fields)
        contents = {"manifest.json": file.to_json(), "cluster.yml": b"", "tls/ca.pem": b"new"}
        application = applying.Application(contents, 600, is_in_background=False)
        application._tls = {"ca.pem": cas}
        application.apply()


def listing(**is_connected):
    """Return a member's report of clients, whose certificates are the keywords."""
    clients = [
        {"certificate": b64encode(one.encode()).decode(), "is_connected": is_connected[one]} for one in is_connected
    ]
    return Response(200, json.dumps({"clients": clients}))


@pytest.fixture
def host(monkeypatch):
    return Host(monkeypatch)


@pytest.mark.parametrize(
    ("job", "error", "seconds"),
    [
        ({0: "", 1: PENDING, 3: FAILED}, "the backup job has failed: .* no such bucket", 93),
        ({0: FAILED}, "the backup job has failed: .* no such bucket", 90),
        ({0: "", 2: None}, "the backup job has failed", 2),
        ({0: PENDING}, "the backup job .the first backup", 600.5),
    ],
)
def test_a_file_is_not_applied_while_the_backup_job_stores_nothing(host, job, error, seconds):
    host.job = job
    with pytest.raises((ValueError, applying.UnfinishedError), match=error):
        host.apply()
    assert host.now == seconds


@pytest.mark.parametrize(
    "job",
    [{0: STORED}, {0: "", 1: PENDING, 400: STORED}, {0: PENDING, 60: FAILED, 125: STORED}, {0: PENDING, 3: DOUBTFUL}],
    ids=["stored earlier", "a large store", "a member was restarting", "stored, with a remark"],
)
def test_a_file_is_applied_once_a_backup_is_stored(host, job):
    host.job = job
    host.apply()
    assert host.now == max(job)


@pytest.mark.parametrize(
    ("before", "reasons", "seconds"),
    [
        (STORED, ["program"], 0),
        (STORED, ["program", "client.env"], 400),
        (FAILED, ["program"], 400),
        pytest.param(STORED, ["the unit's state"], 400, id="killed before the restart with new settings"),
    ],
)
def test_an_upgrade_waits_for_a_backup_only_if_its_settings_are_unproven(host, monkeypatch, before, reasons, seconds):
    host.job = {0: before}
    monkeypatch.setattr(applying, "_restart_due", lambda _: SimpleNamespace(exists=lambda: "program" not in reasons))
    monkeypatch.setattr(applying.Application, "_restart_reasons", lambda _, unit, __: reasons * (unit in BACKUP_UNITS))
    monkeypatch.setattr(applying.Application, "_restart", lambda *_: host.job.update({0: PENDING, 400: STORED}))
    host.apply()
    assert host.now == seconds


def test_the_restart_that_new_certificates_request_leaves_the_backup_settings_proven(host, monkeypatch):
    def restart_due(unit):
        name = f".restart-{unit}"
        return SimpleNamespace(name=name, exists=lambda: name in host.written)

    def restart_reasons(_, unit, files):
        return ["the unit's state"] * restart_due(unit).exists()

    host.has_new_tls = True
    monkeypatch.setattr(applying, "_restart_due", restart_due)
    monkeypatch.setattr(applying.Application, "_restart_reasons", restart_reasons)
    monkeypatch.setattr(applying.Application, "_restart", lambda *_: host.job.update({0: PENDING, 400: STORED}))
    host.apply(b"old, new", awaited_key_id=b"new".hex())
    assert (host.job[0], host.now) == (PENDING, 2)


@pytest.mark.parametrize(("cas", "seconds"), [(b"new", 1), (b"old, new", 2)])
def test_a_failing_backup_job_does_not_delay_a_revocation_on_the_next_host(host, capsys, cas, seconds):
    host.job, host.has_new_tls = {0: FAILED}, True
    host.apply(cas)
    assert (host.now, "no such bucket" in capsys.readouterr().err) == (seconds, True)


@pytest.mark.parametrize("text", [STORED, DOUBTFUL.partition(" an ")[0]])
def test_the_backup_job_still_uses_the_texts_that_a_host_expects(text):
    package = Path(applying.__file__).parents[3]
    assert any(text in file.read_text() for one in ("backups", "ctl/backup") for file in (package / one).rglob("*.py"))


@pytest.mark.parametrize(
    ("responses", "key_id", "awaited"),
    [
        ({}, b"", ""),
        ({"m3": Response(0, is_refused=True)}, b"", "m3 to present"),
        ({"m2": Response(0)}, b"", "m2 to present"),
        ({"m2": listing(old=True)}, b"", ""),
        ({"m2": listing(old=False, from_new=True)}, b"new", ""),
        ({"m2": listing(old=True, from_new=True)}, b"new", "a client of m2"),
        ({"m1": Response(503)}, b"new", "m1 to list"),
    ],
)
def test_the_file_with_the_new_certificates_drops_the_old_ca_once_it_is_unused(host, responses, key_id, awaited):
    host.responses, host.has_new_tls = responses, True
    with pytest.raises(applying.UnfinishedError, match=awaited) if awaited else nullcontext() as raised:
        host.apply(b"old, new", awaited_key_id=key_id.hex())
    assert host.installed == [b"old, new", b"new"][: 1 if awaited else 2]
    assert not awaited or raised.value.wait.needs_other_file
    assert (f".restart-{BACKUP_UNITS[0]}" in host.written) == bool(key_id)


@pytest.mark.parametrize(("installed", "expected"), [(b"", b"old, new"), (b"old, new", b"old, new"), (b"new", b"new")])
def test_the_old_ca_is_kept_at_first_but_never_trusted_again(monkeypatch, tmp_path, installed, expected):
    monkeypatch.setattr(machine, "run", lambda *_, **__: '{"installed": {}}')
    monkeypatch.setattr(machine, "unit_state", lambda _: {"ActiveState": "inactive"})
    monkeypatch.setattr(machine, "read", lambda file: installed if file == TLS / "ca.pem" else b"")
    contents = {"member.yml": b"", checking._READER: b"", "tls/ca.pem": b"new", INTERIM_CAS: b"old, new"}
    assert checking.Checks(Manifest("m1", []), contents, tmp_path, tmp_path).tls["ca.pem"] == expected


def test_a_long_wait_is_reported_once_and_briefly(host, capsys):
    waits = [Wait(f"m4 to copy entry {number} of the log{' ' * 300}.") for number in range(5)]
    file = Manifest("m1", [])
    applying.Application({"manifest.json": file.to_json()}, 600, False)._wait(lambda: waits and waits.pop())
    [line] = capsys.readouterr().err.splitlines()
    assert len(line) < 200
