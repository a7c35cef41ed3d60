"""Measure how long writes stop after the leader is killed or frozen, with default timeouts.

A client at a follower starts a Put every 10 ms without waiting for earlier ones, so a Put that hangs does not hide the
recovery. The time runs from the signal until the first success of a Put that was started after it.
"""

from __future__ import annotations

import os
import queue
import random
import signal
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

_FAILURES: Final = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
_PUT_INTERVAL_SECONDS: Final = 0.01
_TIMEOUT_SECONDS: Final = 30.0


@click.command()
@programs_options
@published
@click.option("--kills", type=click.IntRange(1), default=20, help="Leader failures of each kind per program.")
def main(programs: list[str], kills: int) -> Measured:
    """Kill and freeze the leader of three members with mutual TLS and authentication, and time the outages."""
    outages_ms = {}
    for program in programs:
        with tempfile.TemporaryDirectory(prefix="bench-") as root, deployed([program] * 3, Path(root)) as cluster:
            for failure, signal_number in _FAILURES.items():
                name = f"{label(program)}, leader {failure}"
                with click.progressbar(range(kills), label=name, file=sys.stderr) as rounds:
                    outages_ms[name] = [round(outage_seconds(cluster, signal_number) * 1000) for _ in rounds]
    return outages_ms, f"{kills} trials for each row"


def render(outages_ms: dict[str, list[int]]) -> str:
    """Return the table."""
    rows = [[name, *(pick(times) / 1000 for pick in (median, min, max))] for name, times in outages_ms.items()]
    return table(["Program", "Median, s", "Shortest, s", "Longest, s"], rows)


def outage_seconds(cluster: Deployment, signal_number: signal.Signals) -> float:
    """Send the leader a signal, return the time until a Put succeeds, and restart that member."""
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
        failed_at = time.monotonic()
        os.kill(leader.process.pid, signal_number)
        while successes.empty():
            if time.monotonic() > failed_at + _TIMEOUT_SECONDS:
                raise click.ClickException(f"no Put succeeded within {_TIMEOUT_SECONDS:g} s of the failure")
            calls.append(put.future(request, timeout=_TIMEOUT_SECONDS))  # grpcio cancels a call that is not referenced.
            calls[-1].add_done_callback(record)
            time.sleep(_PUT_INTERVAL_SECONDS)
    leader.kill()
    leader.restart_after_kill()
    return successes.get() - failed_at
