"""An option can hold text that the locale cannot encode or decode."""

import os
import subprocess
import sys

import pytest

from tests.harness.namespaces import run_in_namespaces


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems always encode paths as UTF-8")
@pytest.mark.parametrize(
    "lines",
    [
        "name: Zoë",
        "wal-dir: Zoë",
        "log-outputs: Zoë",
        "auth-token: jwt,pub-key=Zoë,sign-method=RS256",
        "restore-from: Zoë\ncluster-hosts: localhost\ncluster-size: 1\ncluster-allow-insecure-peers: true",
        "listen-metrics-urls: unix://Zoë:0",
        "initial-cluster: default=http://localhost:2380,other=unix://Zoë:0",
    ],
    ids=lambda lines: lines.partition(":")[0],
)
def test_the_error_names_the_path_and_a_remedy_that_works(tmp_path, lines):
    def run(uses_utf_8):
        command = [sys.executable, "-m", "dualmode", "config", "member", "--config-file=member.yml"]
        variables = os.environ | {"LC_ALL": "C", "PYTHONUTF8": uses_utf_8}
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, timeout=60)

    (tmp_path / "member.yml").write_text(lines, encoding="utf-8")
    error = run("0").stderr
    assert b"Traceback" not in error
    assert rb"Zo\xeb" in error
    assert b"PYTHONUTF8=1" in error
    assert run("1").returncode == 0


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("source", ["flag", "file", "latin-1"])
def test_no_option_gives_a_traceback(tmp_path, source):
    output = run_in_namespaces("tests.main.locale_sweep", source, directory=tmp_path, timeout_seconds=900)
    assert output == "done\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems always encode paths as UTF-8")
def test_the_default_data_directory_has_the_bytes_of_the_name_flag():
    script = (
        "import os, sys; from dualmode.config import load, resolve; "
        "print(os.fsencode(resolve.data_dir(load.load('proxy', sys.argv[1:], {}).values, 'proxy')))"
    )
    environ = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    result = subprocess.run([sys.executable, "-c", script, "--name=Zoë".encode()], env=environ, capture_output=True)
    assert result.stdout.decode() == f"{'Zoë.proxy'.encode()!r}\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems always encode paths as UTF-8")
def test_a_path_that_rocksdb_cannot_take_gets_a_remedy_that_works(tmp_path):
    pytest.importorskip("rocksdict")
    script = "import dualmode, sys; dualmode.Member(data_dir=sys.argv[1], storage_engine='rocksdb').start().stop()"

    def run(uses_utf_8):
        variables = os.environ | {"LC_ALL": "C", "PYTHONUTF8": uses_utf_8, "PYTHONCOERCECLOCALE": "0"}
        command = [sys.executable, "-c", script, "Zoë".encode()]
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, timeout=60)

    assert b"set PYTHONUTF8=1" in run("0").stderr
    assert run("1").returncode == 0
