"""A change that prevents a start undoes itself."""

import itertools
import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from dualmode.commands.setup.host import (
    applying,
    machine,
    manifest,
    read_installed,
    rules,
)
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, MEMBER_UNIT
from dualmode.commands.setup.host.members import Response
from tests.commands.setup.hosts import ERROR, Host, Killed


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
