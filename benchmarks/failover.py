"""Measure how long writes stop after `kill -9` of the leader, for etcd and dualmode, with default timeouts.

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

from benchmarks.reference.deployment import Deployment, deployed, key
from benchmarks.targets import PROGRAMS_OPTION
from dualmode.api import etcdserverpb as pb
from tests.interop.grpc_client import open_channel, path_of

_PUT_INTERVAL_SECONDS: Final = 0.01
_TIMEOUT_SECONDS: Final = 30.0


@click.command()
@PROGRAMS_OPTION
@click.option("--kills", default=20, show_default=True, help="Leader failures per program.")
def main(programs: tuple[str, ...], kills: int) -> None:
    """Kill the leader of three members with mutual TLS and authentication, and print a Markdown table."""
    click.echo("| Program | Median, ms | Shortest, ms | Longest, ms |\n| --- | ---: | ---: | ---: |")
    for program in programs:
        with tempfile.TemporaryDirectory(prefix="bench-") as root, deployed([program] * 3, Path(root)) as cluster:
            with click.progressbar(range(kills), label=program, file=sys.stderr) as rounds:
                times = [outage_seconds(cluster) * 1000 for _ in rounds]
            click.echo(f"| {program} | {median(times):.0f} | {min(times):.0f} | {max(times):.0f} |")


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
