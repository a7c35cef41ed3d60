"""Compare Python client libraries for etcd.

pip installs each third-party client into its own environment, which `--keep DIRECTORY` preserves. All clients make the
same calls against etcd and a dualmode member. The table shows calls per second and CPU time per call.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import click

import dualmode
from benchmarks.client_scripts.measure import EVENTS
from tests.harness.python_clients import CLIENTS, PythonClient, make_environment
from tests.harness.servers import start_etcd

_SCRIPT: Final = Path(__file__).parent / "client_scripts" / "measure.py"
_OTHERS: Final = (*CLIENTS, PythonClient("etcd3gw", ("etcd3gw==2.8.0",)))
_TIMEOUT_SECONDS: Final = 120
#: etcd sends 1,000 historical revisions in one message, which must stay below the clients' limit of 4 MiB.
_PUTS_PER_REVISION: Final = 20


def interpreters(directory: Path) -> dict[str, str]:
    """Return the Python interpreter for each client, creating missing environments."""
    found = {"dualmode_blocking": sys.executable, "dualmode_asyncio": sys.executable}
    for client in _OTHERS:
        home = directory / client.name
        python = home / "bin" / "python"
        found[client.name] = str(python if python.exists() else make_environment(client, home))
    return found


def measure(pythons: dict[str, str], server: str, address: str) -> None:
    """Measure each client against one server and print a row for it."""
    host, _, port = address.rpartition(":")
    with dualmode.Client(address) as etcd:
        etcd.put("bench/start", "")
        puts = [dualmode.Put(f"history/{number}", "x" * 32) for number in range(_PUTS_PER_REVISION)]
        for _ in range(EVENTS // _PUTS_PER_REVISION):
            etcd.transact(then=puts)
    for client, python in pythons.items():
        command = [python, str(_SCRIPT), client, host, port]
        finished = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_SECONDS, check=True)
        cells = [f"{rate}/s {cost} us" for rate, cost in json.loads(finished.stdout).values()]
        print(f"| {server} | {client} | {' | '.join(cells)} |", flush=True)


@click.command()
@click.option("--keep", type=click.Path(path_type=Path), help="Keep the clients' environments in this directory.")
def main(keep: Path | None) -> None:
    """Measure the rate and CPU time of Puts, Gets and watch events with several Python client libraries."""
    with tempfile.TemporaryDirectory() as directory:
        pythons = interpreters(keep or Path(directory))
        print("| Server | Client | Put | Get | Watch |\n| --- | --- | --- | --- | --- |")
        with start_etcd(Path(directory)) as etcd:
            measure(pythons, "etcd 3.5.1", etcd.target)
        with dualmode.Member() as member:
            measure(pythons, "dualmode", member.url.removeprefix("http://"))
