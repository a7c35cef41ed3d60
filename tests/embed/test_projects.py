"""The projects in `examples/` run as documented and pass `mypy --strict`."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.embed.environments import environment
from tests.embed.examples import write_examples
from tests.interop.python_clients import CannotInstallError

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"
PACKAGES = ("fastapi", "uvicorn", "uvloop", "flask", "gunicorn", "pytest-asyncio")

# The projects share the environment that the first one creates.
pytestmark = pytest.mark.xdist_group("projects")


@pytest.fixture(scope="module")
def python() -> str:
    try:
        return environment(PACKAGES)
    except CannotInstallError as error:
        pytest.skip(f"pip cannot bring what the projects need here: {error}")


@contextmanager
def served(command: list[str], project: str, port: int, **variables: str) -> Iterator[str]:
    """Run a project's web server and yield its URL."""
    url = f"http://127.0.0.1:{port}"
    environment = {"PATH": "/usr/bin:/bin", "PYTHONUNBUFFERED": "1", **variables}
    server = subprocess.Popen(command, cwd=EXAMPLES / project, env=environment, stderr=subprocess.PIPE, text=True)
    try:
        with socket.socket() as probe:
            wait_until(lambda: server.poll() is not None or probe.connect_ex(("127.0.0.1", port)) == 0, 60, "it serves")
        yield url
    finally:
        server.send_signal(signal.SIGTERM)
        _, said = server.communicate(timeout=30)
    assert "Traceback" not in said, said


def ask(url: str, method: str = "GET", data: bytes | None = None) -> tuple[int, str]:
    """Return the status and text of a response, without following redirects."""

    class Stay(urllib.request.HTTPRedirectHandler):
        def redirect_request(self, *_: object) -> None:
            return None

    request = urllib.request.Request(url, data, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), Stay).open(request, timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers.get("Location") or error.read().decode()


def free_port() -> int:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        return int(bound.getsockname()[1])


@pytest.mark.slow
def test_a_service_on_fastapi_uvicorn_and_uvloop(python: str) -> None:
    port = free_port()
    command = [
        python,
        "-m",
        "uvicorn",
        "service:app",
        "--loop",
        "uvloop",
        "--port",
        str(port),
        "--log-level",
        "warning",
    ]
    with (
        dualmode.Member() as member,
        member.client() as etcd,
        served(command, "fastapi_service", port, ETCDCTL_ENDPOINTS=member.url) as url,
    ):
        assert ask(f"{url}/flags/none/next", "POST")[0] == 404
        assert ask(f"{url}/flags/rate?value=7", "PUT")[0] == 200
        assert ask(f"{url}/flags/rate/next", "POST") == (200, "8")
        etcd.put("flags/other", "x")
        expected = {"rate": "8", "other": "x"}
        wait_until(lambda: json.loads(ask(f"{url}/flags")[1]) == expected, 30, "it has heard of the change")


@pytest.mark.slow
def test_a_project_on_flask_and_gunicorn(python: str) -> None:
    port = free_port()
    command = [
        python,
        "-m",
        "gunicorn",
        "--preload",
        "--workers",
        "2",
        "--max-requests",
        "3",
        "--bind",
        f"127.0.0.1:{port}",
    ]
    with served([*command, "links:app"], "flask_project", port) as url:
        assert ask(f"{url}/home", "PUT", b"http://example.org/") == (201, "created\n")
        assert ask(f"{url}/home", "PUT", b"http://example.org/other") == (409, "taken\n")
        for _ in range(12):  # workers exit after three requests; the master's member stays
            assert ask(f"{url}/home") == (302, "http://example.org/")
        assert len(json.loads(ask(f"{url}/home/workers")[1])) >= 3


@pytest.mark.slow
def test_a_suite_with_xdist_and_async_tests(python: str, tmp_path: Path) -> None:
    command = [python, "-m", "pytest", "-q", "-n", "2", "-p", "no:cacheprovider", "-c", str(tmp_path / "none.ini"), "."]
    (tmp_path / "none.ini").write_text("[pytest]\n")
    done = subprocess.run(command, cwd=EXAMPLES / "pytest_suite", capture_output=True, text=True, timeout=300)
    assert "5 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.slow
def test_the_projects_pass_mypy(python: str, tmp_path: Path) -> None:
    """The manual's examples are checked too."""
    files = sorted(map(str, [*EXAMPLES.rglob("*.py"), *write_examples(tmp_path)[0]]))
    options = ["--strict", "--python-executable", python, "--cache-dir", str(ROOT / "build" / "mypy-examples")]
    command = [sys.executable, "-m", "mypy", *options, *files]
    done = subprocess.run(command, cwd=EXAMPLES / "pytest_suite", capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
