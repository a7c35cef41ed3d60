"""`--max-connections`, in both modes."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from tests.harness.processes import free_port
from tests.harness.servers import start_dualmode, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop


def is_closed(host: str, port: int, sock: socket.socket) -> bool:
    """Whether the server closes a connection to which nothing was sent."""
    sock.connect((host, port))
    sock.settimeout(1)
    try:
        return sock.recv(1) == b""
    except TimeoutError:
        return False


@pytest.mark.parametrize("mode", ["member", "proxy"])
def test_connections_beyond_max_connections_are_closed_and_counted(tmp_path: Path, mode: str) -> None:
    metrics_url = f"http://127.0.0.1:{free_port()}"
    log = tmp_path / "log"
    flags = ("--max-connections=3", f"--listen-metrics-urls={metrics_url}", f"--log-outputs={log}")
    if mode == "proxy":
        started, metrics_path = (
            start_proxy(tmp_path, "http://127.0.0.1:1", flags=flags, probe="/proxy/metrics"),
            "/proxy/metrics",
        )
    else:
        started, metrics_path = start_dualmode(tmp_path, flags=flags), "/metrics"

    def metric(name: str) -> int:
        text = httpx.get(metrics_url + metrics_path).text  # the metrics listener has its own limit
        return int(next(line for line in text.splitlines() if line.startswith(f"{name} ")).split()[1])

    with started as server, ExitStack() as stack:
        host, _, port = server.target.rpartition(":")
        eventually(lambda: metric("dualmode_connections") == 0, "the start-up probes have disconnected")
        sockets = [stack.enter_context(socket.socket()) for _ in range(5)]
        before = metric("dualmode_connections_refused_total")
        closed = [is_closed(host, int(port), sock) for sock in sockets]
        assert closed == [False] * 3 + [True] * 2
        assert metric("dualmode_connections") == 3
        assert metric("dualmode_connections_refused_total") - before == 2
        assert log.read_text().count("too many connections") == 1
        sockets[0].close()
        eventually(lambda: accepts_connections(server.url), "a new connection is accepted")


def accepts_connections(url: str) -> bool:
    """Return whether the server accepts a connection again."""
    try:
        return httpx.get(f"{url}/version").status_code in (200, 503)
    except httpx.HTTPError:
        return False
