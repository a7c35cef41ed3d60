"""Measure how long writes stop after `kill -9` of the leader, with default timeouts.

A client at a follower starts a Put every 10 ms without waiting for earlier ones, so a Put that hangs does not hide the
recovery. The time runs from the kill until the first success of a Put that was started after it.
"""

from __future__ import annotations

import queue
import random
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any, Final

import click

from benchmarks.options import programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import Deployment, deployed, key
from tests.harness.grpc_client import open_channel, path_of
from tests.harness.programs import label

_PUT_INTERVAL_SECONDS: Final = 0.01
_TIMEOUT_SECONDS: Final = 30.0


@click.command()
@programs_options
@published
@click.option("--kills", default=20, help="Leader failures per program.")
def main(programs: list[str], kills: int) -> Measured:
    """Kill the leader of three members with mutual TLS and authentication, and measure when writes resume."""
    outages_ms = {}
    for program in programs:
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as root,
            deployed([program] * 3, Path(root)) as cluster,
            click.progressbar(range(kills), label=label(program), file=sys.stderr) as rounds,
        ):
            outages_ms[label(program)] = [round(outage_seconds(cluster) * 1000) for _ in rounds]
    return outages_ms, f"{kills} kills"


def render(outages_ms: dict[str, list[int]]) -> str:
    """Return the table."""
    rows = [[program, round(median(times)), min(times), max(times)] for program, times in outages_ms.items()]
    return table(["Program", "Median, ms", "Shortest, ms", "Longest, ms"], rows)


def outage_seconds(cluster: Deployment) -> float:
    """Kill the leader, return the time until a Put succeeds, and restart the killed member."""
    leader, follower = cluster.leader(), random.choice(cluster.followers())
    request = pb.PutRequest(key=key(0)).SerializeToString()
    successes: queue.SimpleQueue[float] = queue.SimpleQueue()

    def record(call: Any) -> None:
        if not call.cancelled() and call.exception() is None:
            successes.put(time.monotonic())

    with open_channel(follower.target, cluster.tls) as channel:
        put, calls = channel.unary_unary(path_of("Put")), []
        put(request, timeout=_TIMEOUT_SECONDS)
        time.sleep(random.uniform(0.5, 0.6))  # Let streams settle, and vary the phase of the heartbeats.
        killed_at = time.monotonic()
        leader.kill()
        while successes.empty():
            if time.monotonic() > killed_at + _TIMEOUT_SECONDS:
                raise click.ClickException(f"no Put succeeded within {_TIMEOUT_SECONDS:g} s of the kill")
            calls.append(put.future(request, timeout=_TIMEOUT_SECONDS))  # grpcio cancels a call that is not referenced.
            calls[-1].add_done_callback(record)
            time.sleep(_PUT_INTERVAL_SECONDS)
    leader.restart_after_kill()
    return successes.get() - killed_at


if __name__ == "__main__":
    main()
