"""`dualmode setup status` succeeds only if all is well."""

import datetime
import json
import shutil
from pathlib import Path

import pytest

from dualmode.commands.setup import jobs
from tests.commands.setup.deployments import HOSTS, contents, edit, manifest, setup, user_certificate, write_wheels


@pytest.fixture
def status(cluster, capsys, monkeypatch):
    """Return a function that runs `status`, and returns its exit status and its output. It must not wait."""
    monkeypatch.setattr(jobs.time, "sleep", lambda _: pytest.fail("it waits"))

    def run(flags=""):
        capsys.readouterr()
        return setup(f"status {flags}"), capsys.readouterr().out

    return run


def failure(status, flags=""):
    code, printed = status(flags)
    assert code == 1
    return printed


@pytest.mark.parametrize("change", ["backup: {BACKUP_FLAGS: --encrypt-for age1}", "backup-hosts: [m1, m3]\nbackup:"])
def test_backup_settings_count_once_they_are_applied(cluster, status, change):
    edit("backup:", change)
    setup("build")
    cluster.apply("m1", "m3")
    printed = failure(status)
    assert ("differs in its backup settings; apply m2.pyz" in printed, "m2 up to date" in printed) == (True, False)
    cluster.apply()
    assert status()[0] == 0


def test_a_failing_backup_job_is_named_with_its_reason(cluster, status):
    cluster.notes["m2"] = {"backup_problem": "no such bucket"}
    printed = failure(status)
    assert "Backups: m1 up to date; m2 failing; m3 up to date\n" in printed
    assert "The backup job on m2: no such bucket" in printed


def test_backups_are_not_called_up_to_date_by_a_release_that_does_not_report_them(cluster, status):
    write_wheels("previous", "0.13.0")
    setup("build --wheels previous")
    cluster.apply()
    found = json.loads(failure(status, "-w json --wait 5m"))
    assert (found["ok"], {one.partition(" (")[0] for one in found["backups"].values()}) == (False, {"not checked"})
    assert [one["host"] for one in found["problems"]] == HOSTS


def test_it_still_waits_for_the_last_host_of_a_rollback(cluster, status, monkeypatch):
    write_wheels("previous", "0.13.0")
    setup("build --wheels previous")
    cluster.apply("m1", "m2")
    monkeypatch.setattr(jobs.time, "sleep", lambda _: cluster.apply())
    assert "m3: follower, dualmode 0.13.0, up to date" in failure(status, "--wait 5m")


def test_an_application_must_take_its_renewed_certificate_in_time(cluster, status, monkeypatch):
    cluster.connect(old := user_certificate("anna"), is_connected=True)
    for days_left, code in ((100, 0), (1, 1), (-1, 1)):
        monkeypatch.setattr(jobs, "_now", lambda days=days_left: old.not_valid_after_utc - datetime.timedelta(days))
        setup("build")
        cluster.apply()
        found, printed = status("--wait 5m")
        assert (found, "deliver users/anna" in printed) == (code, bool(code))
    cluster.clients[0]["is_connected"] = False
    cluster.connect(user_certificate("anna"))
    assert status()[0] == 0


def test_it_does_not_wait_for_a_restore_or_for_a_file_that_was_undone(cluster, status):
    cluster.findings = [{"problem": "awaiting-restore", "summary": "waits for a restore", "severity": "critical"}]
    assert "waits for a restore" in failure(status, "--wait 5m")
    cluster.findings = []
    edit("1h", "2h")
    setup("build")
    cluster.notes["m1"] = {"built_at": manifest("m1").built_at, "failure": "a port is in use"}
    printed = failure(status, "--wait 5m")
    assert "it has undone m1.pyz, with which it did not start: a port is in use" in printed
    assert "apply m2.pyz" not in printed


def test_it_waits_for_a_host_that_may_still_apply_its_file(cluster, status, monkeypatch):
    setup("build --renew")
    monkeypatch.setattr(jobs.time, "sleep", lambda _: cluster.apply())
    assert status("--wait 5m")[0] == 0


def test_authentication_that_is_off_or_unknown_fails(cluster, status):
    cluster.is_auth_enabled = False
    assert "apply any member's file" in failure(status)
    cluster.is_reachable = False
    assert "Authentication: not checked" in failure(status)


def test_a_monitoring_machine_needs_only_roots_directory(cluster, status):
    shutil.copytree("deployment/users/root", "monitor")
    assert not any(Path("deployment/ca-key.pem").read_bytes() in one for one in contents("monitor").values())
    code, printed = status("--dir monitor -w json")
    assert (code, printed) == status("-w json")
    found = json.loads(printed)
    assert (code, found["ok"], found["problems"], list(found["hosts"])) == (0, True, [], HOSTS)
    setup("build --renew")
    cluster.apply("m1")
    [problem] = json.loads(failure(status, "--dir monitor -w json --wait 5m"))["problems"]
    assert (problem["host"], "copy it again" in problem["text"]) == ("m1", True)
