"""The status of a job, as a probe, Prometheus and systemd see it."""

from __future__ import annotations

import socket
import time
from http.client import HTTPConnection

import pytest

from dualmode.backups.recording.full_backup import BackupResult
from dualmode.backups.recording.status import JobStatus, Lag
from dualmode.backups.recording.status_server import publishing
from dualmode.errors import StartError
from dualmode.urls import Url
from tests.harness.processes import free_port

TAKEN = BackupResult("name", 7, 100, 1.0)


def get(url, path):
    connection = HTTPConnection(url.host, url.port, timeout=60)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


@pytest.mark.slow
def test_a_job_is_ready_only_while_its_backups_succeed_and_keep_up():
    url, lags = Url("http", "127.0.0.1", free_port()), [Lag(69, 10, "a cause")]
    status = JobStatus(3600, lambda line: None, lambda: lags[-1])
    with publishing(status, [url]), socket.create_connection((url.host, url.port)):  # A silent client blocks no probe.
        assert get(url, "/readyz") == (503, "the first backup has not been stored yet\n")
        status.note_run(TAKEN, "")
        assert get(url, "/readyz") == (200, "ok\n")
        lags.append(Lag(71, 10, "a cause"))
        status.note_run(None, "it failed")
        assert get(url, "/readyz") == (503, "it failed; the continuous backup is 71 s behind: a cause\n")
        assert get(url, "/livez") == (200, "ok\n")
        for metric in ("last_revision 7\n", "last_run_failed 1\n", "changes_timestamp_seconds 1"):
            assert f"\ndualmode_backup_{metric}" in get(url, "/metrics")[1]
        with pytest.raises(StartError, match="cannot listen"), publishing(status, [url]):
            pass


def test_a_backup_that_hangs_is_reported(monkeypatch):
    status, now = JobStatus(3600, print), time.monotonic()
    status.note_run(TAKEN, "")
    monkeypatch.setattr(time, "monotonic", lambda: now + 3 * 3600)
    assert "no backup has finished" in status.problem()


def test_systemd_receives_the_status(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("notify")
        systemd.settimeout(60)
        with publishing(JobStatus(3600, print), []):
            assert systemd.recv(4096) == b"STATUS=the first backup has not been stored yet"


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
def test_a_url_with_a_zone_is_served():
    """The zone 1 is the loopback interface."""
    with socket.socket(socket.AF_INET6) as probe:
        try:
            probe.bind(("::1", 0))
        except OSError:
            pytest.skip("this machine has no IPv6 loopback address")
        port = probe.getsockname()[1]
    with publishing(JobStatus(60, print), [Url("http", "::1%251", port)]):
        assert get(Url("http", "::1", port), "/metrics")[0] == 200
