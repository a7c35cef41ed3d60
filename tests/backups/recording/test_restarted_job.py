"""What a job reports before its first backup, and what it logs about later ones."""

import math
import re
import subprocess
import sys
import time
from contextlib import contextmanager

import httpx
import pytest

import dualmode
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.recording import status
from dualmode.backups.restoring.past import Past
from tests.harness.backup_job import running_job
from tests.harness.processes import free_port
from tests.harness.servers import DUALMODE


@contextmanager
def metrics_without_cluster(location):
    """Yield the metrics of a continuous job that waits for a cluster."""
    url = f"http://127.0.0.1:{free_port()}"
    flags = f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=100ms", f"--listen-metrics-urls={url}"
    command = [*DUALMODE, "backup", "take", str(location), "--continuous", *flags]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as job:
        try:
            assert any("for a healthy endpoint" in line for line in job.stderr)
            text = httpx.get(f"{url}/metrics", trust_env=False, timeout=60).text
            yield {name: float(value) for name, value in re.findall(r"^(\w+) (\S+)$", text, re.MULTILINE)}
        finally:
            job.kill()


@pytest.mark.slow
@pytest.mark.full
def test_a_restarted_job_reports_the_time_of_the_stored_changes_and_of_its_start(tmp_path):
    with dualmode.Member() as member, running_job(tmp_path, member.url):
        pass
    [chain], killed_at = Past(open_location(str(tmp_path)), None).chains, time.time()
    with metrics_without_cluster(tmp_path) as metrics:
        assert metrics["dualmode_backup_changes_timestamp_seconds"] <= killed_at
        assert metrics["dualmode_backup_changes_timestamp_seconds"] == pytest.approx(chain.until, abs=2)
        assert metrics["process_start_time_seconds"] > 0


@pytest.mark.slow
def test_a_job_that_has_stored_nothing_claims_no_time(tmp_path):
    with metrics_without_cluster(tmp_path) as metrics:
        assert math.isnan(metrics["dualmode_backup_changes_timestamp_seconds"])


@pytest.mark.slow
@pytest.mark.full
def test_a_scheduled_job_logs_nothing_but_the_results_of_short_runs(tmp_path):
    # A terminal's interval has always passed when the next run begins.
    program = "import dualmode.ctl.terminal.progress as p; p.ProgressPrinter.__init__.__defaults__ = (0,); "
    program += "from dualmode.main import console; console()"
    with dualmode.Member() as member:
        command = [sys.executable, "-c", program, "backup", "take", tmp_path, "--every=1s", "--endpoints", member.url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as job:
            lines = [job.stdout.readline() for _ in range(2)]
            job.kill()
    assert all("verified" in line for line in lines), lines


def test_a_long_run_logs_one_sentence_per_minute():
    now, lines = [0], []
    progress = status.RunProgress(lines.append, lambda: now[0])
    now[0] = 3600
    progress.begin()
    for second in range(130):
        now[0] = 3600 + second
        progress("bytes received", second)
    assert lines == [f"the backup is still running after {n} s (bytes received: {n})" for n in (60, 120)]
