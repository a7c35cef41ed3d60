"""Take applications through events on one program."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from tests.campaigns.comparison.applications.application import Application
from tests.campaigns.comparison.applications.catalog import APPLICATIONS, EVENTS, Deployment, Event
from tests.campaigns.comparison.applications.operators import Operator, arrange_as_in_manual, reserve_ports_of_manual
from tests.campaigns.comparison.applications.recoveries import restart
from tests.campaigns.comparison.applications.scene import Result, Scene
from tests.campaigns.comparison.days import Settings
from tests.campaigns.comparison.false_alarms import check_diagnosis
from tests.campaigns.comparison.meter import IdleClock
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.programs import ETCD, Program
from tests.campaigns.comparison.run import logged_bugs, open_site, run_isolated
from tests.campaigns.comparison.site import Site
from tests.harness.cluster import ROOT_PASSWORD

#: The results of one event, by application. That of a late one has its name with the suffix `-late`.
Row = dict[str, Result]


def run_events(
    events: Sequence[str],
    applications: Sequence[str],
    program: Program,
    directory: Path,
    timeout_seconds: int = 60,
    report: Callable[[str, Row], None] | None = None,
) -> dict[str, Row]:
    """Return the results of each event, and leave the logs in `directory`.

    Starting a site is costly, so consecutive events share one while it stays healthy. `report` must be picklable,
    and is called in another process after each event.
    """
    rows: dict[str, Row] = {}
    for _, group in itertools.groupby(events, lambda name: EVENTS[name].deployment):
        pending = list(group)
        while pending:
            function = partial(_run_site, pending, applications, program, timeout_seconds, report)
            rows |= run_isolated(function, directory / pending[0].replace("/", "-"))
            pending = [name for name in pending if name not in rows]
    return rows


@asynccontextmanager
async def application_site(
    deployment: Deployment, program: Program, etcd: Path, timeout_seconds: int, directory: Path
) -> AsyncIterator[Site]:
    """Provide a site with mutual TLS and authentication, not yet started. Call this only under `run_isolated`."""
    settings = Settings(
        members=deployment.members,
        unattended=deployment.unattended,
        tls=True,
        tokens="simple",
        token_seconds=300,
        progress_seconds=deployment.progress_seconds,
        timeout_seconds=timeout_seconds,
    )
    reserve_ports_of_manual()
    async with open_site(settings, program, etcd, directory, IdleClock(), deployment.has_relays) as site:
        arrange_as_in_manual(site)
        if program.has_proxies:  # No event restarts them.
            site.application_proxies = {
                "password": site.make_proxy("proxy-password"),
                "certificate": site.make_proxy("proxy-certificate", credentials=f"root:{ROOT_PASSWORD}"),
            }
        yield site


async def _run_site(
    events: Sequence[str],
    names: Sequence[str],
    program: Program,
    timeout_seconds: int,
    report: Callable[[str, Row], None] | None,
    directory: Path,
) -> dict[str, Row]:
    """Run at least the first event, and further ones while everything works."""
    rows = {}
    async with application_site(EVENTS[events[0]].deployment, program, ETCD, timeout_seconds, directory) as site:
        applications = [
            APPLICATIONS[name](site, name + suffix, is_late=bool(suffix)) for name in names for suffix in ("", "-late")
        ]
        for number, name in enumerate(events):
            async with AsyncExitStack() as stack:
                site.begin_step(b"/%d/" % number, stack)
                is_last = name == events[-1]
                rows[name], is_healthy = await _run_event(site, EVENTS[name], applications, number == 0, is_last)
            if report:
                report(name, rows[name])
            if not is_healthy:
                break
    return rows


async def _run_event(
    site: Site, event: Event, applications: Sequence[Application], is_first: bool, is_last: bool
) -> tuple[Row, bool]:
    """Return the results of an event, and whether the site is fit for another."""
    scene = Scene(site, Operator(site), applications)
    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(scene.watch_safety())
        with site.outcome.recording():
            if is_first:
                await site.start()
                await asyncio.gather(*(asyncio.to_thread(one.start) for one in site.application_proxies.values()))
            await scene.use()
            if is_first:
                await check_diagnosis(site)
            await event.function(scene)
        watching.cancel()
    for log in (*logged_bugs(site.cluster.directory, "m?.log"), *logged_bugs(site.cluster.directory, "proxy-*.log")):
        site.outcome.check(False, "a server has logged a bug", log)
    failures = (f"{kind}: {next(iter(details))}" for kind, details in site.outcome.failures.items())
    await scene.finish("; ".join(f"in the event, {failure}" for failure in failures))
    if is_last or event.is_final or any(result.failure for result in scene.results.values()):
        return scene.results, False
    try:
        await _heal(scene)
    except CallError:  # etcd does not repair a replaced volume, for example.
        return scene.results, False
    return scene.results, True


async def _heal(scene: Scene) -> None:
    """Return to a cluster in which all members run with their usual flags."""
    site = scene.site
    await scene.stop_late()
    site.launch(*(member for member in site.members if not member.process))
    await site.wait_until_serving(*site.members)
    for member in site.members:
        if member.flags:
            await restart(scene, member)
