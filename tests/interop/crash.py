"""Kill a server under load, restart it, and compare its data with what it had acknowledged.

Run it with `python -m tests.interop.crash --rounds 100`. Several connections concurrently write pairs of keys in one
transaction, put unique keys, delete them and grant leases. After SIGKILL and a restart:

    - every acknowledged write is present at its acknowledged revision;
    - an unacknowledged transaction is applied completely or not at all;
    - no revision was assigned twice, and the store's revision has not decreased.

SIGKILL leaves the page cache intact, so this tests recovery and that writes precede responses, but not the disk's
durability. tests/storage covers that by truncating the log at every byte.
"""

from __future__ import annotations

import random
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click

from tests.interop.grpc_client import connect
from tests.interop.servers import Server, start_dualmode, start_etcd
from tests.interop.writer import ConcurrentWriters, check_server

MIX: Final = {"put_pair": 60, "create": 30, "delete_created": 8, "grant_lease": 2}
#: The range of random load durations before a kill. A short one kills a server that is still warming its caches.
LOAD_SECONDS: Final = (0.05, 0.6)


def kill_under_load(server: Server, writers: ConcurrentWriters, seconds: float) -> None:
    """Write to `server` for `seconds`, and kill it while writes are in flight."""
    with writers.running([server.target], timeout_seconds=10.0):
        time.sleep(seconds)  # the duration of the load, not a wait for a condition
        server.kill()


def crash_rounds(server: Server, rounds: int, seed: int, report: Callable[[str], None] = lambda text: None) -> int:
    """Load, kill, restart and check the server `rounds` times. Return the number of acknowledged writes."""
    rng, writers = random.Random(seed), ConcurrentWriters(MIX, seed=seed)
    ledger = writers.ledger
    for number in range(1, rounds + 1):
        kill_under_load(server, writers, rng.uniform(*LOAD_SECONDS))
        started = time.monotonic()
        server.restart_after_kill()
        restart_seconds = time.monotonic() - started
        with connect(server) as client:
            ledger.settle(check_server(ledger, client))
        report(f"round {number}: {ledger.acknowledged} writes intact, restarted in {restart_seconds:.2f} s")
    return ledger.acknowledged


@click.command()
@click.option("--rounds", default=100, show_default=True)
@click.option("--seed", default=1, show_default=True)
@click.option("--server", "kind", type=click.Choice(["dualmode", "etcd"]), default="dualmode", show_default=True)
def main(rounds: int, seed: int, kind: str) -> None:
    """Kill a server under load repeatedly. Exit with status 1 at the first failed check."""
    start = start_dualmode if kind == "dualmode" else start_etcd
    with tempfile.TemporaryDirectory(prefix="crash-") as directory, start(Path(directory)) as server:
        try:
            writes = crash_rounds(server, rounds, seed, report=print)
        except AssertionError as error:
            print(f"FAILED: {error}\n{server.process.describe()}")
            sys.exit(1)
    print(f"{rounds} crashes, {writes} acknowledged writes, nothing lost and nothing half-applied")


if __name__ == "__main__":
    main()
