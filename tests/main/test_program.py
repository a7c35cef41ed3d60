"""The program as a process: its exit codes, its imports and the files that it leaves."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.processes import environment

PROGRAM = [sys.executable, "-m", "dualmode"]
#: A fake member that only reports readiness; tests/system/interop covers real members.
FAKE_MEMBER = """
import sys, types
import trio

fake = types.ModuleType("dualmode.member.start")
async def run(settings, *, ready, show_status):
    ready()
    print("ready", flush=True)
    try:
        await trio.sleep_forever()
    finally:
        print("closed", flush=True)
fake.run = run
sys.modules["dualmode.member.start"] = fake
from dualmode.main import console
console()
"""


def _run(*arguments: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*PROGRAM, *arguments], cwd=cwd, env=_environment(), capture_output=True, text=True, timeout=30, check=False
    )


def _environment() -> dict[str, str]:
    root = Path(__file__).parents[2]
    return environment() | {"PYTHONPATH": str(root)}


@pytest.fixture
def child(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [sys.executable, "-c", FAKE_MEMBER, "member"],
        cwd=tmp_path,
        env=_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    yield process
    process.kill()
    process.communicate()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["--help"], 0),
        (["--version"], 0),
        (["config"], 0),
        (["--nmae=x"], 2),
        (["config", "--nmae=x"], 2),
        (["certs", "show", "/nonexistent"], 2),
        (["--data-dir=/dev/null/x"], 1),
    ],
)
def test_commands_exit_with_their_status_and_leave_no_files(arguments: list[str], code: int, tmp_path: Path) -> None:
    result = _run(*arguments, cwd=tmp_path)
    assert result.returncode == code, result.stderr
    assert "Traceback" not in result.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["--help"], ["--nmae=x"], ["version"]])
def test_informational_commands_import_few_modules(arguments: list[str], tmp_path: Path) -> None:
    script = (
        "import sys\nfrom dualmode.main import main\n"
        f"main({arguments!r}, {{}})\n"
        "print(sorted({'trio', 'structlog', 'click', 'rich', 'yaml', 'cryptography', 'google'} & sys.modules.keys()))"
    )
    result = subprocess.run(
        [sys.executable, "-c", script], cwd=tmp_path, env=_environment(), capture_output=True, text=True, check=True
    )
    assert result.stdout.splitlines()[-1] == "[]"


@pytest.mark.slow
def test_importing_the_member_loads_no_certificate_jwt_or_dns_library(tmp_path: Path) -> None:
    script = (
        "import sys\nimport dualmode.member.start\nprint(sorted({'cryptography', 'jwt', 'dns'} & sys.modules.keys()))"
    )
    result = subprocess.run(
        [sys.executable, "-c", script], cwd=tmp_path, env=_environment(), capture_output=True, text=True, check=True
    )
    assert result.stdout == "[]\n"


@pytest.mark.slow
@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGINT])
def test_the_process_shuts_down_gracefully(
    signal_number: signal.Signals, child: subprocess.Popen[str], tmp_path: Path
) -> None:
    assert child.stdout is not None
    assert child.stdout.readline() == "ready\n"
    child.send_signal(signal_number)
    out, err = child.communicate(timeout=10)
    assert (child.returncode, out) == (0, "closed\n")
    assert [json.loads(line)["msg"] for line in err.splitlines()] == ["received signal; shutting down"]
    assert list(tmp_path.iterdir()) == []  # the mode creates the data directory only after it has bound its ports


@pytest.mark.slow
def test_a_port_in_use_is_reported_in_one_fatal_log_line(tmp_path: Path) -> None:
    with socket.socket() as occupied:
        occupied.bind(("127.0.0.1", 0))
        occupied.listen()
        url = f"http://127.0.0.1:{occupied.getsockname()[1]}"
        result = _run(
            "member", f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--log-level=error", cwd=tmp_path
        )
    assert result.returncode == 1
    (line,) = result.stderr.splitlines()
    assert json.loads(line)["level"] == "fatal"
    assert url in json.loads(line)["msg"]


def test_a_broken_pipe_prints_no_traceback(tmp_path: Path) -> None:
    child = subprocess.Popen(
        [*PROGRAM, "config"], cwd=tmp_path, env=_environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    assert child.stdout is not None
    child.stdout.close()
    assert child.stderr is not None
    stderr = child.stderr.read()
    assert child.wait(30) == 1
    assert b"Traceback" not in stderr
    child.stderr.close()


def test_the_program_is_installed() -> None:
    assert os.access(Path(sys.executable).with_name("dualmode"), os.X_OK)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["member", "proxy"])
def test_a_start_on_a_port_in_use_creates_no_data_dir(tmp_path: Path, mode: str) -> None:
    with socket.socket() as occupied:
        occupied.bind(("127.0.0.1", 0))
        occupied.listen()
        url = f"http://127.0.0.1:{occupied.getsockname()[1]}"
        flags = ["--data-dir", "new", "--listen-client-urls", url, "--advertise-client-urls", url]
        result = _run(mode, *flags, "--endpoints", "http://127.0.0.1:1", cwd=tmp_path)
    assert result.returncode == 1
    assert "the address is already in use" in result.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_member_with_inconsistent_peer_urls_does_not_start(tmp_path: Path) -> None:
    """Peers would connect to an address that has no listener."""
    client_flags = ("--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0")
    peers = ("--listen-peer-urls=http://127.0.0.1:0", "--initial-advertise-peer-urls=http://127.0.0.1:2")
    result = _run("member", "--name=m", *client_flags, *peers, "--initial-cluster=m=http://127.0.0.1:3", cwd=tmp_path)
    assert result.returncode == 1
    assert "--initial-cluster has m=http://127.0.0.1:3 but missing from" in result.stderr
    assert not (tmp_path / "m.etcd").exists()
