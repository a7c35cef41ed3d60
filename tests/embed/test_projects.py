"""The projects in `examples/` run as documented and pass `mypy --strict`."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.embed.examples import examples, service_of
from tests.embed.projects import EXAMPLES, ROOT, web_server
from tests.harness.processes import free_port

# The projects share the environment that the first one creates.
pytestmark = pytest.mark.xdist_group("projects")


def http_request(url: str, method: str = "GET", data: bytes | None = None) -> tuple[int, str]:
    """Return the status and text of a response, without following redirects."""

    class NoRedirects(urllib.request.HTTPRedirectHandler):
        def redirect_request(self, *_: object) -> None:
            return None

    request = urllib.request.Request(url, data, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), NoRedirects).open(
            request, timeout=30
        ) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers.get("Location") or error.read().decode()


@pytest.mark.full
def test_the_fastapi_example_serves_requests_on_uvicorn_and_uvloop(python: str) -> None:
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
        web_server(command, "fastapi_service", port, ETCDCTL_ENDPOINTS=member.url) as url,
    ):
        wait_until(lambda: http_request(f"{url}/health")[0] == 200, 60, "the service is ready")
        assert http_request(f"{url}/flags/none/next", "POST")[0] == 404
        assert http_request(f"{url}/flags/rate?value=7", "PUT")[0] == 200
        assert http_request(f"{url}/flags/rate/next", "POST") == (200, "8")
        etcd.put("flags/other", "x")
        expected = {"rate": "8", "other": "x"}
        wait_until(lambda: json.loads(http_request(f"{url}/flags")[1]) == expected, 30, "the service sees the change")
        assert http_request(f"{url}/reports/stuck?needs=missing", "POST")[0] == 202
        wait_until(lambda: http_request(f"{url}/failed-reports")[1] == '["stuck"]', 60, "the report is set aside")
        assert [entry.attempts for entry in etcd.queue("reports").entries("failed")] == [3]
        expected["missing"] = "y"
        etcd.put("flags/missing", "y")
        assert http_request(f"{url}/failed-reports/retry", "POST") == (200, "1")
        wait_until(lambda: http_request(f"{url}/reports/stuck")[0] == 200, 60, "the report is written")
        for report in (f"{url}/reports/first", f"{url}/reports/after-the-loss"):
            assert http_request(report, "POST")[0] == 202
            wait_until(lambda at=report: json.loads(http_request(at)[1])["flags"] == expected, 60, "it is written")
            wait_until(lambda: etcd.get("census").text.startswith("1 instances"), 60, "the leader has counted")
            wait_until(lambda: all(json.loads(http_request(f"{url}/health")[1]).values()), 60, "it is healthy")
            for lease in etcd.leases():
                etcd.revoke_lease(lease)
            etcd.delete("census")


@pytest.mark.full
def test_the_fastapi_example_starts_and_stops_without_etcd(python: str) -> None:
    port = free_port()
    command = [python, "-m", "uvicorn", "service:app", "--port", str(port)]
    with web_server(command, "fastapi_service", port, ETCDCTL_ENDPOINTS=f"127.0.0.1:{free_port()}") as url:
        assert [http_request(f"{url}/{path}")[0] for path in ("health", "flags")] == [503, 503]


@pytest.mark.full
def test_the_flask_example_keeps_its_data_across_gunicorn_worker_restarts(python: str) -> None:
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
    with web_server([*command, "links:app"], "flask_project", port) as url:
        assert http_request(f"{url}/home", "PUT", b"http://example.org/") == (201, "created\n")
        assert http_request(f"{url}/home", "PUT", b"http://example.org/other") == (409, "taken\n")
        for _ in range(12):  # workers exit after three requests; the master's member stays
            assert http_request(f"{url}/home") == (302, "http://example.org/")
        assert len(json.loads(http_request(f"{url}/home/workers")[1])) >= 3


@pytest.mark.full
def test_the_guides_application_registers_each_worker_and_reports_an_outage(python: str, tmp_path: Path) -> None:
    port = free_port()
    command = [python, "-m", "uvicorn", "app:app", "--workers", "2", "--port", str(port), "--app-dir", str(tmp_path)]
    with dualmode.Member() as member, member.client() as etcd:
        example = service_of("docs/python-web.md", member.url)
        (tmp_path / "app.py").write_text(example.source)
        with web_server(command, "", port) as url:

            def is_served_as_shown() -> bool:  # A worker's mirror can lag behind the other's registration.
                etcd.delete("visits")
                return f"{http_request(f'{url}/visits', 'POST')[1]}\n" == example.output

            wait_until(is_served_as_shown, 60, "the response is the manual's")
            member.stop()
            assert http_request(f"{url}/visits", "POST")[0] == 503
            member.start()
        wait_until(lambda: not etcd.count("workers/"), 60, "the workers have left")


@pytest.mark.full
def test_the_pytest_example_passes_under_xdist(python: str, tmp_path: Path) -> None:
    command = [python, "-m", "pytest", "-q", "-n", "2", "-p", "no:cacheprovider", "-c", str(tmp_path / "none.ini"), "."]
    (tmp_path / "none.ini").write_text("[pytest]\n")
    result = subprocess.run(command, cwd=EXAMPLES / "pytest_suite", capture_output=True, text=True, timeout=300)
    assert "5 passed" in result.stdout, result.stdout + result.stderr


@pytest.mark.full
def test_the_projects_pass_mypy(python: str, tmp_path: Path) -> None:
    """The manual's examples are checked too."""
    files = sorted(map(str, [*EXAMPLES.rglob("*.py"), *(one.write(tmp_path) for one in examples() if not one.is_test)]))
    options = ["--strict", "--python-executable", python, "--cache-dir", str(ROOT / "build" / "mypy-examples")]
    command = [sys.executable, "-m", "mypy", *options, *files]
    result = subprocess.run(command, cwd=EXAMPLES / "pytest_suite", capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
