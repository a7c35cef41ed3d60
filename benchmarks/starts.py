"""Measure the time from starting a member to its first Put, and the time of a graceful shutdown.

The rows alternate, so that other load on the machine affects all equally. CPU time covers the server's whole life.
Bytecode is compiled before the first round, as it would be by an installation.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from typing import Final

import click

from benchmarks.programs import member_command
from benchmarks.tables import table
from tests.interop.processes import free_port

_POLL_SECONDS: Final = 0.002
_BODY: Final = b'{"key":"YQ==","value":"YQ=="}'
_REQUEST: Final = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s"
#: Prints (start, stop) seconds for two embedded members. It needs a new process, as only the first member imports.
_PROGRAM: Final = """
import json, time
began = time.perf_counter()
import dualmode
def start_and_stop(began):
    member = dualmode.Member()
    etcd = member.start().client()
    etcd.put("a", "a")
    served = time.perf_counter()
    member.stop()
    stopped = time.perf_counter()
    member.close()
    return served - began, stopped - served
print(json.dumps([start_and_stop(began), start_and_stop(time.perf_counter())]))
"""


def environment(directory: str) -> dict[str, str]:
    """Return an environment that caches bytecode in `directory`, even if caching is disabled on this machine."""
    inherited = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    return {**inherited, "PYTHONPYCACHEPREFIX": directory}


def run_server(command: tuple[str, ...], environ: dict[str, str]) -> tuple[float, float, float]:
    """Run a server once. Return the seconds until its first Put, the seconds to shut down, and its CPU time."""
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    with tempfile.TemporaryDirectory() as directory:
        flags = {
            "name": "m",
            "data-dir": f"{directory}/data",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"m={peer}",
        }
        began = time.perf_counter()
        server = subprocess.Popen(
            [*command, *(f"--{name}={value}" for name, value in flags.items())],
            env=environ,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        port = int(client.rpartition(":")[2])
        while not _is_put_accepted(port):
            time.sleep(_POLL_SECONDS)
        served = time.perf_counter()
        server.send_signal(signal.SIGTERM)
        _, status, usage = os.wait4(server.pid, 0)
        server.returncode = os.waitstatus_to_exitcode(status)
        return served - began, time.perf_counter() - served, usage.ru_utime + usage.ru_stime


def _is_put_accepted(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.sendall(_REQUEST % (len(_BODY), _BODY))
            return b" 200 " in connection.recv(4096)
    except ConnectionError:
        return False


def measure(etcd: str, environ: dict[str, str]) -> dict[str, tuple[float, ...]]:
    """Measure each way of starting a member once."""
    script = subprocess.run([sys.executable, "-c", _PROGRAM], env=environ, capture_output=True, check=True)
    first, later = json.loads(script.stdout)
    return {
        "`etcd`": run_server(member_command(etcd), environ),
        "`dualmode member`": run_server(member_command("plain"), environ),
        "`dualmode.Member()`, the first in a process": first,
        "`dualmode.Member()`, a later one": later,
    }


@click.command()
@click.option("--etcd", metavar="PATH", default="etcd", help="The etcd to compare with; etcd is 3.5.1 from PyPI.")
@click.option("--rounds", default=20, help="Starts of each kind.")
def main(etcd: str, rounds: int) -> None:
    """Measure the time from starting a member to its first Put, and the time of a graceful shutdown."""
    samples: dict[str, list[tuple[float, ...]]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        environ = environment(directory)
        measure(etcd, environ)
        for _ in range(rounds):
            for name, times in measure(etcd, environ).items():
                samples[name].append(times)
    rows = [
        [name, *(statistics.median(column) * 1000 for column in zip(*runs, strict=True))]
        for name, runs in samples.items()
    ]
    click.echo(table(["Started", "First Put, ms", "Stop, ms", "CPU, ms"], rows))
