"""Run one day on one program, in network and PID namespaces of its own."""

from __future__ import annotations

import asyncio
import pickle
import resource
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from tests.campaigns.comparison.activities import ACTIVITIES
from tests.campaigns.comparison.bridge import open_bridge
from tests.campaigns.comparison.days import Day, Settings
from tests.campaigns.comparison.events import EVENTS, FINAL_EVENTS
from tests.campaigns.comparison.false_alarms import check_diagnosis
from tests.campaigns.comparison.fleet import FLEET_EVENTS
from tests.campaigns.comparison.loads import LOADS
from tests.campaigns.comparison.meter import IdleClock
from tests.campaigns.comparison.outcomes import Outcome
from tests.campaigns.comparison.programs import ROOT, Program
from tests.campaigns.comparison.site import Site
from tests.campaigns.comparison.soaking import soak
from tests.harness.cluster import Cluster
from tests.harness.namespaces import UNSHARE, require_own_namespaces
from tests.harness.processes import environment
from tests.harness.servers import make_certificates

STEPS: Final = ACTIVITIES | EVENTS | FLEET_EVENTS | FINAL_EVENTS | LOADS | {"soak": soak}
_BUG_MARKERS: Final = ("this is a bug in dualmode", "Traceback (most recent call last)")


def run_day(day: Day, program: Program, etcd: Path, directory: Path) -> list[Outcome]:
    """Return the outcomes of the start and of each step, up to one that leaves the cluster broken.

    The logs remain in `directory`.
    """
    return run_isolated(partial(_run_steps, day, program, etcd), directory)


def run_isolated(function: Callable[[Path], Awaitable[Any]], directory: Path) -> Any:
    """Call `function` with the emptied `directory` in new namespaces, and return its result. Both are pickled."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    subprocess.run(
        [*UNSHARE, sys.executable, "-u", "-m", "tests.campaigns.comparison.run"],
        input=pickle.dumps((function, directory)),
        cwd=ROOT,
        env=environment() | {"GRPC_ENABLE_FORK_SUPPORT": "0", "GRPC_VERBOSITY": "NONE"},
        check=True,
    )
    for data in filter(Path.is_dir, directory.iterdir()):
        shutil.rmtree(data)
    return pickle.loads((directory / "outcomes").read_bytes())


@asynccontextmanager
async def open_site(
    settings: Settings, program: Program, etcd: Path, directory: Path, idle_clock: IdleClock, has_relays: bool
) -> AsyncIterator[Site]:
    """Provide a site that has not started yet. Call this only under `run_isolated`."""
    if mib := settings.receive_buffer_mib:  # This affects only the new network namespace.
        Path("/proc/sys/net/ipv4/tcp_rmem").write_text(f"4096 131072 {mib << 20}")  # noqa: ASYNC240
    tls = make_certificates(directory / "certs").without_user() if settings.tls else None
    with Cluster(directory, tls=tls, has_relays=has_relays, has_metrics_ports=True) as cluster:
        async with open_bridge() as bridge:
            yield Site(settings, program, etcd, cluster, bridge, idle_clock)


def logged_bugs(directory: Path, pattern: str = "*.log") -> Iterator[str]:
    """Yield the name of a log for each bug that it reports."""
    for log in directory.glob(pattern):
        for line in log.read_text(errors="replace").splitlines():
            if any(map(line.__contains__, _BUG_MARKERS)):
                yield log.name


async def _run_steps(day: Day, program: Program, etcd: Path, directory: Path) -> list[Outcome]:
    idle_clock, outcomes = IdleClock(), []
    idle_clock.start()
    has_relays = any("partition" in step.arguments.get("faults", "") for step in day.steps)
    async with open_site(day.settings, program, etcd, directory, idle_clock, has_relays) as site:
        steps = [(step.name, partial(STEPS[step.name], site, **step.arguments)) for step in day.steps]
        for number, (name, function) in enumerate([("start", site.start), *steps]):
            can_continue = await _run_step(site, b"/%d/" % number, name, function)
            outcomes.append(site.outcome)
            if not can_continue:
                break
            if number and all(step.name in ACTIVITIES for step in day.steps[:number]):
                await check_diagnosis(site)
            await idle_clock.settle()
    for name in logged_bugs(directory):
        outcomes[-1].check(False, "a server has logged a bug", name)
    return outcomes


async def _run_step(site: Site, prefix: bytes, name: str, function: Callable[[], Awaitable[None]]) -> bool:
    """Run a step, and return whether the deployment is healthy afterwards."""
    async with AsyncExitStack() as stack:
        site.begin_step(prefix, stack, has_faults=name not in ACTIVITIES)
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
    function, directory = pickle.load(sys.stdin.buffer)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    (directory / "outcomes").write_bytes(pickle.dumps(asyncio.run(function(directory))))


if __name__ == "__main__":
    _main()
