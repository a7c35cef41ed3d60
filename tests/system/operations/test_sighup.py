"""SIGHUP and the log of each kind of server process."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.edge.tls.shapes import issue, with_three_letter_country
from tests.harness.grpc_client import Client
from tests.harness.processes import free_port
from tests.harness.servers import Server, start_dualmode, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def upstream(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_dualmode(tmp_path_factory.mktemp("upstream")) as member:
        yield member


def messages(log: Path) -> list[str]:
    """Return the messages of the complete lines of a log, all of which must be JSON."""
    return [json.loads(line)["msg"] for line in log.read_text().split("\n")[:-1]] if log.exists() else []


@pytest.mark.parametrize("kind", ["member", "proxy", "workers", "tcp", "tcp workers"])
def test_sighup_reopens_the_logs_and_reloads_certificates(tmp_path: Path, upstream: Server, kind: str) -> None:
    """After log rotation and SIGHUP, every process writes new logs and, except in TCP mode, reloads its TLS files.

    The first certificate causes a library warning, which must be logged as JSON too, with the name of its file.
    """
    log, audit, pair = tmp_path / "server.json", tmp_path / "audit", tmp_path / "pair.pem"
    pair.write_bytes(with_three_letter_country())
    processes, is_tcp = 2 if "workers" in kind else 1, "tcp" in kind
    flags = (f"--log-outputs={log},stderr", *(["--workers=2"] if processes > 1 else []))
    if is_tcp:
        flags += ("--mode=tcp",)
    else:
        flags += (f"--audit-log={audit}", f"--listen-metrics-urls=https://127.0.0.1:{free_port()}")
        flags += (f"--cert-file={pair}", f"--key-file={pair}")

    def wait_for_log(text: str, count: int) -> None:
        eventually(lambda: sum(text in message for message in messages(log)) >= count, f"{count} lines with {text!r}")

    server = (
        start_dualmode(tmp_path, flags=flags) if kind == "member" else start_proxy(tmp_path, upstream.url, flags=flags)
    )
    with server:
        wait_for_log("worker is ready", processes if processes > 1 else 0)
        if not is_tcp:
            wait_for_log(f"a certificate in {pair} is not standard", processes)
            audit.rename(tmp_path / "audit.1")
            other = issue("other", None)
            pair.write_bytes(other.key_pem + other.pem)
        log.rename(tmp_path / "server.json.1")
        os.kill(server.process.pid, signal.SIGHUP)
        wait_for_log("reopened the logs", processes)
        if not is_tcp:
            wait_for_log("TLS files changed and were loaded", processes)
            eventually(audit.exists, "a new audit log")
        with Client(server.target) as client:
            client.Put(key=b"sighup")
        assert server.stop() == 0
    assert "received signal; shutting down" in messages(log)
    assert "received signal; shutting down" in messages(server.process.log_path)
