"""`dualmode cluster` prints commands that work, and keeps its data."""

import re
import signal
import socket
import subprocess
import sys
from itertools import takewhile

import psutil
import pytest

from dualmode.embed.member import wait_until
from dualmode.main import main
from tests.harness.processes import free_port, is_listening
from tests.harness.servers import DUALMODE
from tests.harness.terminal_commands import exported, local_cluster


@pytest.mark.full
def test_the_commands_that_local_cluster_prints_work_on_a_first_run_and_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCD_WAL_DIR", str(tmp_path / "another member"))
    (tmp_path / "trio.py").write_text("raise ImportError")  # The members must not import this file.
    ports = [free_port() for _ in range(6)]
    command = [sys.executable, "-m", "dualmode", "cluster", "--dir", tmp_path / "a cluster"]
    command += ["--client-ports", *map(str, ports[:3]), "--peer-ports", *map(str, ports[3:])]
    # Each run puts "hello" once, and the data is kept.
    for version, stop in enumerate((signal.SIGKILL, signal.SIGTERM), 1):
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as cluster:
            try:
                printed = takewhile(lambda line: "Ctrl-C" not in line, cluster.stdout)
                script = "".join(line for line in printed if line.startswith("    "))
                members = psutil.Process(cluster.pid).children()
                for words in ("get hello -w fields", "auth status"):
                    script += f"{sys.executable} -m dualmode ctl {words}\n"
                output = subprocess.check_output(["sh", "-ec", script], text=True)
            finally:
                cluster.send_signal(stop)
        assert f'"Version" : {version}' in output
        assert "Status: true" in output
        wait_until(lambda members=members: not any(map(is_alive, members)), 60, "the members have exited")
        assert not any(map(is_listening, ports))
    assert cluster.returncode == 0
    assert not (tmp_path / "another member").exists()


@pytest.mark.slow
@pytest.mark.full
def test_a_member_is_stopped_and_brought_back_as_printed_despite_the_variables_of_another_member(tmp_path):
    elsewhere = f"http://127.0.0.1:{free_port()}"
    stray = {
        "ETCD_NAME": "other",
        "ETCD_INITIAL_CLUSTER": f"other={elsewhere}",
        "DUALMODE_INITIAL_CLUSTER_STATE": "existing",
        "ETCD_LISTEN_METRICS_URLS": elsewhere,
        "ETCD_PEER_CLIENT_CERT_FILE": "missing.pem",
        "ETCD_FORCE_NEW_CLUSTER": "true",
    }
    with local_cluster(tmp_path, ETCD_MAX_REQUEST_BYTES="5000", **stray) as (instructions, lines):
        variables = exported(instructions)

        def ctl(*words):
            return subprocess.run([*DUALMODE, "ctl", *words], env=variables, capture_output=True, text=True)

        assert "too large" in ctl("put", "key", "x" * 6000).stderr
        subprocess.run(re.search("m1 with `(.*?)`", instructions)[1], shell=True, check=True)
        assert next(lines).startswith("m1 has exited")
        wait_until(lambda: ctl("put", "key", "meanwhile").returncode == 0, 60, "the others accept a write")
        subprocess.run(next(lines).split("`")[1], shell=True, check=True)
        assert next(lines).startswith("m1 is starting again")
        first = variables["ETCDCTL_ENDPOINTS"].partition(",")[0]
        wait_until(lambda: "meanwhile" in ctl("get", "key", f"--endpoints={first}").stdout, 60, "m1 has caught up")


def is_alive(process):
    return process.is_running() and process.status() != psutil.STATUS_ZOMBIE


def test_a_port_in_use_is_named_before_anything_is_created(tmp_path, capsys):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
        assert main(["cluster", f"--dir={tmp_path}/new", "--client-ports", port, port, port], {}) == 1
    assert f"port {port}: Address already in use" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("port", ["0", "65536", "http"])
def test_an_invalid_port_is_a_usage_error(port, capsys):
    assert main(["cluster", "--peer-ports", port, port, port], {}) == 2
    assert f"{port} is not a port" in capsys.readouterr().err
