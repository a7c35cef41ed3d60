"""`make cluster` prints commands that work, and keeps its data."""

import signal
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest

from tests.harness.processes import free_port, is_listening


@pytest.mark.full
def test_the_commands_that_local_cluster_prints_work_on_a_first_run_and_after_a_restart(tmp_path):
    ports = [free_port() for _ in range(6)]
    command = [sys.executable, "-m", "tools.local_cluster", "--dir", tmp_path / "a cluster"]
    command += ["--client-ports", *map(str, ports[:3]), "--peer-ports", *map(str, ports[3:])]
    for version in (1, 2):  # each run puts "hello" once, and the data is kept
        with subprocess.Popen(command, cwd=Path(__file__).parents[1], stdout=subprocess.PIPE, text=True) as cluster:
            try:
                printed = takewhile(lambda line: "Ctrl-C" not in line, cluster.stdout)
                script = "".join(line for line in printed if line.startswith("    "))
                for words in ("get hello -w fields", "auth status"):
                    script += f"{sys.executable} -m dualmode ctl {words}\n"
                output = subprocess.check_output(["sh", "-ec", script], text=True)
            finally:
                cluster.send_signal(signal.SIGTERM)
        assert f'"Version" : {version}' in output
        assert "Status: true" in output
        assert cluster.returncode == 0
        assert not any(map(is_listening, ports))
