"""Run one day on one program, in network and PID namespaces of its own."""

from __future__ import annotations

import asyncio
import pickle
import resource
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

from tests.comparison.activities import ACTIVITIES
from tests.comparison.bridge import open_bridge
from tests.comparison.days import Day
from tests.comparison.events import EVENTS, FINAL_EVENTS
from tests.comparison.loads import LOADS
from tests.comparison.meter import IdleClock
from tests.comparison.outcomes import Outcome
from tests.comparison.programs import ROOT, Program
from tests.comparison.site import Site
from tests.interop.clusters.cluster import Cluster
from tests.interop.namespaces import UNSHARE, require_own_namespaces
from tests.interop.processes import environment
from tests.interop.servers import make_certificates

STEPS: Final = ACTIVITIES | EVENTS | FINAL_EVENTS | LOADS
_BUG_MARKERS: Final = ("this is a bug in dualmode", "Traceback (most recent call last)")


def run_day(day: Day, program: Program, etcd: Path, directory: Path) -> list[Outcome]:
    """Return the outcomes of the start and of each step, up to one that leaves the cluster broken.

    The logs remain in `directory`.
    """
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    subprocess.run(
        [*UNSHARE, sys.executable, "-u", "-m", "tests.comparison.run"],
        input=pickle.dumps((day, program, etcd, directory)),
        cwd=ROOT,
        env=environment() | {"GRPC_ENABLE_FORK_SUPPORT": "0", "GRPC_VERBOSITY": "NONE"},
        check=True,
    )
    for data in filter(Path.is_dir, directory.iterdir()):
        shutil.rmtree(data)
    return pickle.loads((directory / "outcomes").read_bytes())


async def _run_steps(day: Day, program: Program, etcd: Path, directory: Path) -> list[Outcome]:
    idle_clock = IdleClock()
    tls = make_certificates(directory / "certs").without_user() if day.settings.tls else None
    has_relays = any("partition" in step.arguments.get("faults", "") for step in day.steps)
    with Cluster(directory, tls=tls, has_relays=has_relays, has_metrics_ports=True) as cluster:
        async with open_bridge() as bridge:
            site, outcomes = Site(day.settings, program, etcd, cluster, bridge, idle_clock), []
            steps = [(step.name, partial(STEPS[step.name], site, **step.arguments)) for step in day.steps]
            for number, (name, function) in enumerate([("start", site.start), *steps]):
                can_continue = await _run_step(site, b"/%d/" % number, name, function)
                outcomes.append(site.outcome)
                if not can_continue:
                    break
                await idle_clock.settle()
    for log in directory.glob("*.log"):  # noqa: ASYNC240
        for line in log.read_text(errors="replace").splitlines():
            outcomes[-1].check(not any(map(line.__contains__, _BUG_MARKERS)), "a server has logged a bug", log.name)
    return outcomes


async def _run_step(site: Site, prefix: bytes, name: str, function: Callable[[], Awaitable[None]]) -> bool:
    """Run a step, and return whether the deployment is healthy afterwards."""
    async with AsyncExitStack() as stack:
        site.begin_step(prefix, stack)
        with site.outcome.recording():
            await function()
        site.meter.read_time(site.outcome)
        if name in ACTIVITIES | LOADS:
            site.outcome.check(site.pids() == site.meter.pids, "a server exits")
            if "a server exits" not in site.outcome.failures:
                site.meter.read_usage(site.outcome)
        if name in FINAL_EVENTS or (name == "start" and site.outcome.failures):
            return False
        await stack.aclose()  # The step's clients may be what keeps a server from serving.
        with site.outcome.recording():
            await site.wait_until_serving(*site.members)
            await site.wait_for_path()
            return True
    return False


def _main() -> None:
    require_own_namespaces()
    day, program, etcd, directory = pickle.load(sys.stdin.buffer)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    if mib := day.settings.receive_buffer_mib:
        Path("/proc/sys/net/ipv4/tcp_rmem").write_text(f"4096 131072 {mib << 20}")  # Of this namespace only.
    (directory / "outcomes").write_bytes(pickle.dumps(asyncio.run(_run_steps(day, program, etcd, directory))))


if __name__ == "__main__":
    _main()
