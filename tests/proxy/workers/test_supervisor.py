"""A proxy with several worker processes, from start to shutdown."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from pathlib import Path

import httpx
import pytest

from dualmode.errors import ConfigError
from tests.harness.grpc_client import Client
from tests.harness.processes import ServerFailedError, is_listening
from tests.harness.servers import DUALMODE, Server, start_proxy
from tests.harness.waiting import eventually
from tests.proxy.settings import proxy_settings
from tests.proxy.workers.pids import worker_pids

pytestmark = [pytest.mark.interop, pytest.mark.slow]
TWO_WORKERS = ("--workers=2",)


def calls_by_worker(proxy: Server) -> dict[str, int]:
    text = httpx.get(f"{proxy.url}/proxy/metrics").text
    found = re.findall(r'^dualmode_proxy_calls_total\{worker="(\d+)"\} (\d+)$', text, re.M)
    return {worker: int(count) for worker, count in found}


def port_of(proxy: Server) -> int:
    return int(proxy.target.rpartition(":")[2])


@pytest.mark.full
def test_workers_share_the_port_and_a_crashed_one_is_replaced(tmp_path: Path, etcd: Server) -> None:
    """The replacement starts with fresh counters. A second proxy cannot join the port, and shutdown releases it."""
    with start_proxy(tmp_path, etcd.url, flags=TWO_WORKERS) as proxy:
        first, _ = worker_pids(proxy, 2)
        for _ in range(40):  # all 40 connections reach the same worker once in 2**39 runs
            with Client(proxy.target) as client:
                client.Put(key=b"workers")
        eventually(lambda: sum(calls_by_worker(proxy).values()) == 40, "one scrape counts the calls of both workers")
        assert all(calls_by_worker(proxy)[worker] for worker in "01")

        os.kill(first, signal.SIGKILL)
        assert worker_pids(proxy, 3)[2] != first
        assert calls_by_worker(proxy)["0"] == 0

        command = [*DUALMODE, *proxy.process.command[len(DUALMODE) :]]
        second = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert (second.returncode, "already in use" in second.stderr) == (1, True)

        assert proxy.stop() == 0
        assert not is_listening(port_of(proxy))


def test_a_signal_to_all_processes_is_one_graceful_shutdown(tmp_path: Path, etcd: Server) -> None:
    """systemd and terminals signal the workers as well as the supervisor."""
    with start_proxy(tmp_path, etcd.url, flags=(*TWO_WORKERS, "--drain-delay=1s")) as proxy:
        for pid in (*worker_pids(proxy, 2), proxy.process.pid)[::-1]:
            os.kill(pid, signal.SIGTERM)
        eventually(lambda: not proxy.process.is_alive, "the supervisor exits")
        assert proxy.stop() == 0


@pytest.mark.parametrize("mode", ["http", "tcp"])
def test_workers_exit_when_the_supervisor_is_killed(tmp_path: Path, etcd: Server, mode: str) -> None:
    with start_proxy(tmp_path, etcd.url, flags=(*TWO_WORKERS, f"--mode={mode}")) as proxy:
        worker_pids(proxy, 2)
        proxy.kill()
        eventually(lambda: not is_listening(port_of(proxy)), "the workers close the port")


def test_a_start_up_error_is_reported_once(tmp_path: Path) -> None:
    with pytest.raises(ServerFailedError, match="exited with status 1"):
        start_proxy(tmp_path, "https://127.0.0.1:1", flags=(*TWO_WORKERS, f"--cacert={tmp_path}/missing.pem"))
    assert sum("missing.pem" in line for line in (tmp_path / "proxy.log").read_text().splitlines()) == 1


@pytest.mark.parametrize("flag", ["--workers=0", "--listen-addr=127.0.0.1:0", "--listen-client-urls=unix:///run/p"])
def test_zero_workers_and_addresses_that_workers_cannot_share_are_refused(flag: str) -> None:
    with pytest.raises(ConfigError, match="--workers"):
        proxy_settings(*TWO_WORKERS, flag)
