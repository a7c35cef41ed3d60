"""Runs the example projects in an environment that has their packages."""

from __future__ import annotations

import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dualmode.embed.member import wait_until

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"
PACKAGES = ("fastapi", "uvicorn", "uvloop", "flask", "gunicorn", "pytest-asyncio")


@contextmanager
def web_server(command: list[str], project: str, port: int, **variables: str) -> Iterator[str]:
    """Run a project's web server and yield its URL."""
    url = f"http://127.0.0.1:{port}"
    environment = {"PATH": "/usr/bin:/bin", "PYTHONUNBUFFERED": "1", **variables}
    server = subprocess.Popen(command, cwd=EXAMPLES / project, env=environment, stderr=subprocess.PIPE, text=True)
    try:
        with socket.socket() as probe:
            wait_until(
                lambda: server.poll() is not None or probe.connect_ex(("127.0.0.1", port)) == 0,
                60,
                "the server listens",
            )
        yield url
    finally:
        server.send_signal(signal.SIGTERM)
        _, stderr = server.communicate(timeout=30)
    assert "Traceback" not in stderr, stderr
