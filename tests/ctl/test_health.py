"""`endpoint health --cluster` succeeds only if it has checked every listed member, and `--wait` repeats it."""

from __future__ import annotations

import json
import time

import pytest

import dualmode
from dualmode.ctl.commands import endpoints
from dualmode.main import main
from tests.harness.processes import free_port

pytestmark = pytest.mark.slow


def ctl(member, command):
    return main(["ctl", f"--endpoints={member.url}", *command.split()], {})


def add_learner(member, capsys):
    """Add a member that has no client URL, like one that is still copying the data, and return its ID."""
    assert ctl(member, "member add new --learner --peer-urls=http://127.0.0.1:1 -w json") == 0
    return f"{json.loads(capsys.readouterr().out)['member']['ID']:x}"


def test_a_member_that_has_no_client_url_yet_is_unhealthy(capsys):
    with dualmode.Member() as member:
        assert ctl(member, "endpoint health --cluster") == 0
        capsys.readouterr()
        learner = add_learner(member, capsys)
        for wait in ("", "--wait=1ms"):
            assert ctl(member, f"endpoint health --cluster {wait}") == 1
            printed = capsys.readouterr()
            assert printed.out.startswith(f"{member.url} is healthy")
            assert f"member {learner} (http://127.0.0.1:1) is unhealthy" in printed.err
        assert ctl(member, "endpoint health --cluster -w json") == 1
        assert [row["health"] for row in json.loads(capsys.readouterr().out)] == [True, False]
        assert ctl(member, "endpoint health") == 0


def test_a_member_is_unhealthy_if_another_one_responds_at_its_url(capsys):
    url = f"http://127.0.0.1:{free_port()}"
    with (
        dualmode.Member() as other,
        dualmode.Member(name="hidden", listen_client_urls=url, advertise_client_urls=other.url),
    ):
        assert main(["ctl", f"--endpoints={url}", "endpoint", "health", "--cluster"], {}) == 1
    error = capsys.readouterr().err
    assert "(hidden) is unhealthy" in error
    assert "If --endpoints is a proxy" in error


def test_the_wait_ends_once_all_members_are_healthy(capsys, monkeypatch):
    with dualmode.Member() as member:
        learner, sleeps = add_learner(member, capsys), []

        def sleep(seconds):
            sleeps.append(seconds)
            if len(sleeps) == 3:
                assert ctl(member, f"member remove {learner}") == 0

        with monkeypatch.context() as patch:
            patch.setattr(time, "sleep", sleep)
            assert ctl(member, "endpoint health --cluster --wait=5m") == 0
    printed = capsys.readouterr()
    assert (len(sleeps), printed.out.count("is healthy"), printed.err.count("waiting up to")) == (3, 1, 1)


@pytest.mark.parametrize("flag", ["", "--cluster"])
def test_the_wait_outlasts_a_stopped_cluster_and_reports_the_last_error(capsys, monkeypatch, flag):
    with dualmode.Member() as member:
        member.stop()
        assert ctl(member, f"endpoint health {flag} --wait=1ms --dial-timeout=100ms") == 1
        assert "refused" in capsys.readouterr().err
        sleep = time.sleep

        def start(seconds):
            if seconds == endpoints._RETRY_SECONDS:
                monkeypatch.undo()
                member.start()
            sleep(seconds)

        monkeypatch.setattr(time, "sleep", start)
        assert ctl(member, f"endpoint health {flag} --wait=5m --dial-timeout=100ms") == 0
    assert "waiting up to" in capsys.readouterr().err
