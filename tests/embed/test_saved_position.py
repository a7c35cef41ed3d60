"""The service and the batch job with a saved position miss no write when they are restarted."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.embed.examples import ROOT, service_of
from tests.system.interop.etcd_proxy import NAMESPACE, start_etcd_proxy

pytestmark = [pytest.mark.slow, pytest.mark.full]


def run_program(url, directory):
    command, environment = [sys.executable, ROOT / "examples/batch_job.py"], {**os.environ, "ETCDCTL_ENDPOINTS": url}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)


def run_service(source, directory, until_revision):
    """Run the service until it has saved a revision, or has exited. Return its output."""

    def has_saved():
        with closing(sqlite3.connect(directory / "tasks.db")) as database, suppress(sqlite3.OperationalError):
            return database.execute("SELECT revision FROM position").fetchone() == (until_revision,)

    with subprocess.Popen([sys.executable, "-uc", source], cwd=directory, stdout=subprocess.PIPE, text=True) as service:
        try:
            wait_until(lambda: has_saved() or service.poll() is not None, 60, "the service saves its position")
        finally:
            service.kill()
        return service.communicate()[0]


def test_the_service_continues_after_a_restart_and_reads_again_after_a_compaction(tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        source, shown = service_of("docs/python-watches.md", member.url)[1:]
        first = run_service(source, tmp_path, etcd.status().revision)
        assert first + run_service(source, tmp_path, etcd.put("task/1", "new").revision) == shown

        etcd.put("task/2", "new")
        etcd.compact(newest := etcd.put("other", "").revision)
        assert run_service(source, tmp_path, newest) == ""
        assert run_service(source, tmp_path, newest) == "all: ['task/1', 'task/2']\n"


def supervise(member, directory):
    """Run the program until it succeeds, while another client writes. Return its output and its number of failures."""
    for failures in range(10):
        run = run_program(member.url, directory)
        if run.returncode == 0:
            return run.stdout, failures
        with member.client() as etcd:
            for _ in range(5):  # The revision passes a position from before a restore.
                etcd.put("other", "")
    pytest.fail(run.stderr)


def test_the_job_reads_the_keys_again_after_the_revision_has_gone_back(tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        for number in range(4):
            etcd.put(f"task/{number}", "")
        assert "task/3" in supervise(member, tmp_path)[0]
    with dualmode.Member() as restored, restored.client() as etcd:
        etcd.put("task/after-restore", "")
        printed, failures = supervise(restored, tmp_path)
    assert "task/after-restore" in printed
    assert failures == 1


def test_the_job_outlasts_the_compaction_of_quiet_keys_and_recovers_from_one_that_overtakes_it(tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        supervise(member, tmp_path)
        quiet = max(etcd.put("other", "").revision for _ in range(3))
        supervise(member, tmp_path)
        etcd.compact(quiet)
        etcd.put("task/watched", "")
        assert supervise(member, tmp_path) == ("['task/watched']\n", 0)

        etcd.put("task/compacted", "")
        etcd.compact(etcd.put("other", "").revision)
        printed, failures = supervise(member, tmp_path)
    assert "task/compacted" in printed
    assert failures == 1


def test_the_job_fails_instead_of_waiting_forever_behind_etcds_grpc_proxy(tmp_path):
    with dualmode.Member() as member, start_etcd_proxy(tmp_path, SimpleNamespace(target=member.url)) as proxy:
        assert run_program(proxy.url, tmp_path).returncode == 0
        with member.client() as etcd:
            etcd.put(f"{NAMESPACE}task/1", "")
            etcd.put("other", "")
        run = run_program(proxy.url, tmp_path)
    assert run.stdout == "['task/1']\n"
    assert "ignores progress requests, as etcd's grpc-proxy does" in run.stderr
