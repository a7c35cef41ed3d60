"""Measure the time to the first Put after starting one member, and after starting three that were killed together.

The rows alternate, so that other load on the machine affects all equally. CPU time covers the server's whole life.
Bytecode is compiled before the first round, as it would be by an installation.
"""

from __future__ import annotations

import contextlib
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
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.publishing import Measured, published
from benchmarks.tables import comparison, table
from tests.harness.cluster import Cluster
from tests.harness.processes import free_port
from tests.harness.programs import label, member_command

_POLL_SECONDS: Final = 0.002
_TIMEOUT_SECONDS: Final = 60.0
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
#: The libraries that every member needs. The time includes the interpreter's start, but not its exit.
_DEPENDENCIES: Final = """
import gc, importlib.util, os
gc.disable()
import google.protobuf.message_factory, google_crc32c, hpack, structlog, trio
importlib.import_module("rocksdict" if importlib.util.find_spec("rocksdict") else "sqlite3")
os._exit(0)
"""
_MEMBER: Final = "`dualmode member`"
_IMPORT: Final = "Importing its dependencies alone"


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
        _wait_for_put(int(client.rpartition(":")[2]))
        served = time.perf_counter()
        server.send_signal(signal.SIGTERM)
        _, status, usage = os.wait4(server.pid, 0)
        server.returncode = os.waitstatus_to_exitcode(status)
        return served - began, time.perf_counter() - served, usage.ru_utime + usage.ru_stime


def restart_seconds(cluster: Cluster) -> float:
    """Kill all members, start them together, and return the seconds until one chosen member accepts a Put."""
    for name in cluster.members:
        cluster.kill(name)
    began = time.perf_counter()
    for member in cluster.members.values():
        cluster.launch(member)
    _wait_for_put(next(iter(cluster.members.values())).client_port)
    seconds = time.perf_counter() - began
    for member in cluster.members.values():
        member.running.wait_ready()
    return seconds


def measure_restarts(etcd: str, directory: Path, rounds: int) -> dict[str, float]:
    """Return the median milliseconds of `restart_seconds` for three members of each program."""
    with contextlib.ExitStack() as stack:
        clusters = {}
        for number, program in enumerate((etcd, "plain")):
            (directory / str(number)).mkdir()
            cluster = clusters[label(program)] = Cluster(directory / str(number), has_relays=False)
            stack.enter_context(cluster).start_new(dict.fromkeys("abc", member_command(program)))
        runs = [{name: restart_seconds(cluster) for name, cluster in clusters.items()} for _ in range(rounds)]
    return {name: statistics.median(run[name] for run in runs) * 1000 for name in clusters}


def _wait_for_put(port: int) -> None:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while not _is_put_accepted(port):
        if time.monotonic() > deadline:
            raise click.ClickException(f"no Put succeeded within {_TIMEOUT_SECONDS:g} s of the start")
        time.sleep(_POLL_SECONDS)


def _is_put_accepted(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), _TIMEOUT_SECONDS) as connection:
            connection.sendall(_REQUEST % (len(_BODY), _BODY))
            return b" 200 " in connection.recv(4096)
    except ConnectionError:
        return False


def measure(etcd: str, environ: dict[str, str]) -> dict[str, tuple[float, ...]]:
    """Measure each way of starting a member once."""
    script = subprocess.run([sys.executable, "-c", _PROGRAM], env=environ, capture_output=True, check=True)
    first, later = json.loads(script.stdout)
    began = time.perf_counter()
    subprocess.run([sys.executable, "-c", _DEPENDENCIES], env=environ, check=True)
    import_seconds = time.perf_counter() - began
    return {
        label(etcd): run_server(member_command(etcd), environ),
        _MEMBER: run_server(member_command("plain"), environ),
        _IMPORT: (import_seconds,),
        "`dualmode.Member()`, the first in a process": first,
        "`dualmode.Member()`, a later one": later,
    }


@click.command()
@published
@click.option("--etcd", metavar="PATH", default="etcd", help="The etcd to compare with; etcd is 3.5.1 from PyPI.")
@click.option("--rounds", default=20, help="Starts of each kind.")
def main(etcd: str, rounds: int) -> Measured:
    """Measure the time to start and stop one member, and to restart three."""
    samples: dict[str, list[tuple[float, ...]]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        environ = environment(f"{directory}/bytecode")
        measure(etcd, environ)
        for _ in range(rounds):
            for name, times in measure(etcd, environ).items():
                samples[name].append(times)
        restarts = measure_restarts(etcd, Path(directory), rounds)
    medians = {
        name: [statistics.median(column) * 1000 for column in zip(*runs, strict=True)] for name, runs in samples.items()
    }
    return {"starts": medians, "restarts": restarts}, f"plain build; median of {rounds} starts"


def render(figures: dict[str, Any]) -> str:
    """Return the comparison with etcd, and a table of all ways to start one member."""
    starts, restarts = figures["starts"], figures["restarts"]
    etcd, plain = restarts
    rows = {
        "One new member": {etcd: starts[etcd][0], plain: starts[_MEMBER][0]},
        "Three members killed and started together": restarts,
    }
    head = ["Started", "First Put, ms", "Stop, ms", "CPU, ms"]
    lines = [[name, *times, "", ""][: len(head)] for name, times in starts.items()]
    return f"{comparison('First Put, ms', rows)}\n\n{table(head, lines)}"
