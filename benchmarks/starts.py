"""Measure the time from starting a member to its first Put, and the time of a graceful shutdown.

    python -m benchmarks.starts [--etcd PATH] [--rounds 20]

The rows alternate, so that other load on the machine affects all equally. CPU time covers the server's whole life.
Bytecode is compiled before the first round, as it would be by an installation.
"""

from __future__ import annotations

import argparse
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

from tests.interop.processes import free_port
from tests.interop.servers import ETCD

_OURS: Final = (sys.executable, "-m", "dualmode", "member")
_LOOK_SECONDS: Final = 0.002
_BODY: Final = b'{"key":"YQ==","value":"YQ=="}'
_REQUEST: Final = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s"
#: Prints (start, stop) seconds for two embedded members. It needs a new process, as only the first member imports.
_PROGRAM: Final = """
import json, time
began = time.perf_counter()
import dualmode
def life(began):
    member = dualmode.Member()
    etcd = member.start().client()
    etcd.put("a", "a")
    served = time.perf_counter()
    member.stop()
    stopped = time.perf_counter()
    member.close()
    return served - began, stopped - served
print(json.dumps([life(began), life(time.perf_counter())]))
"""


def environment(directory: str) -> dict[str, str]:
    """Return an environment that caches bytecode in `directory`, even if caching is disabled on this machine."""
    kept = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    return {**kept, "PYTHONPYCACHEPREFIX": directory}


def program(command: tuple[str, ...], environ: dict[str, str]) -> tuple[float, float, float]:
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
        while not _puts(port):
            time.sleep(_LOOK_SECONDS)
        served = time.perf_counter()
        server.send_signal(signal.SIGTERM)
        _, status, usage = os.wait4(server.pid, 0)
        server.returncode = os.waitstatus_to_exitcode(status)
        return served - began, time.perf_counter() - served, usage.ru_utime + usage.ru_stime


def _puts(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.sendall(_REQUEST % (len(_BODY), _BODY))
            return b" 200 " in connection.recv(4096)
    except ConnectionError:
        return False


def measure(etcd: str, environ: dict[str, str]) -> dict[str, tuple[float, ...]]:
    """Measure each way of starting a member once."""
    done = subprocess.run([sys.executable, "-c", _PROGRAM], env=environ, capture_output=True, check=True)
    first, later = json.loads(done.stdout)
    return {
        "`etcd`": program((etcd,), environ),
        "`dualmode member`": program(_OURS, environ),
        "`dualmode.Member()`, the first of a program": first,
        "`dualmode.Member()`, a later one": later,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--etcd", default=str(ETCD), help="An etcd binary (default: 3.5.1 from PyPI).")
    parser.add_argument("--rounds", type=int, default=20)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        environ = environment(directory)
        measure(arguments.etcd, environ)
        found: dict[str, list[tuple[float, ...]]] = defaultdict(list)
        for _ in range(arguments.rounds):
            for name, times in measure(arguments.etcd, environ).items():
                found[name].append(times)
    print("| Started | First Put, ms | Stop, ms | CPU, ms |\n| --- | --- | --- | --- |")
    for name, times in found.items():
        cells = [f"{statistics.median(column) * 1000:.0f}" for column in zip(*times, strict=True)]
        print(f"| {' | '.join([name, *cells])} |")


if __name__ == "__main__":
    main()
