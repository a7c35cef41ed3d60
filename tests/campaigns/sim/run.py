"""One complete run: a cluster, its clients, its faults and the final checks."""

from __future__ import annotations

import gc
import random
import secrets
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import bcrypt
import trio

from dualmode.member.auth import assembly, passwords
from dualmode.member.cluster import autopilot
from dualmode.member.concurrency import local_client
from dualmode.member.kv import read_caches
from tests.campaigns.sim import loop
from tests.campaigns.sim.agreement import force_if_needed, outlast_faults, wait_for_convergence
from tests.campaigns.sim.autopilot import INTERVAL_SECONDS
from tests.campaigns.sim.calls import UnaryCall
from tests.campaigns.sim.faults import FaultInjector
from tests.campaigns.sim.full_disks import fill_and_free
from tests.campaigns.sim.inspections import Inspector
from tests.campaigns.sim.load import Load
from tests.campaigns.sim.logs import failing_on_tracebacks
from tests.campaigns.sim.plan import Plan, make_plan
from tests.campaigns.sim.prefetches import with_large_records_from
from tests.campaigns.sim.rest import check_at_rest
from tests.campaigns.sim.rows import Engine, in_place_of_rocksdb
from tests.campaigns.sim.single_faults import fill_log_during_prefetch, inject_single_fault
from tests.campaigns.sim.system_calls import simulated
from tests.campaigns.sim.thresholds import shrunk, shrunk_for_a_large_store
from tests.campaigns.sim.trace import Trace, describe_error
from tests.campaigns.sim.work import MeteredEngine, WorkMeter
from tests.campaigns.sim.world import World

#: The free space required in /dev/shm. A run uses some tens of megabytes.
_REQUIRED_FREE_BYTES = 1 << 30
#: The share of runs whose faults do not wait for the first election, which can take up half of a run.
_FAULTS_FROM_THE_START = 0.2
_FIRST_ELECTION_SECONDS = 3.0
#: The date on every JWT. PyJWT compares it with the real one, so it is in the year 2096.
_JWT_DATE_SECONDS = 4e9
_RUNS_PER_COLLECTION = 10
_COLLECTOR_THRESHOLD = 100_000
#: A run that takes longer is reported with its stack. Most take about a second.
_CPU_LIMIT_SECONDS = 120
_numbers = count()


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run. `violation` is None if no violation was found."""

    seed: int
    digest: str
    simulated_seconds: float
    counts: dict[str, int]
    violation: str | None
    last_lines: tuple[str, ...]
    #: Whether the seed alone replays the run, because the caller has not changed its plan.
    is_seeds_own: bool = False


async def simulate(world: World) -> None:
    """Run the plan and check the result. Raises `Violation`, or any exception from a member."""
    load, injector = Load(world), FaultInjector(world)
    async with trio.open_nursery() as world.nursery:
        injector.reset_network()
        if not world.plan.has_large_store:  # Its inspections would take seconds.
            world.nursery.start_soon(Inspector(world).run)
        for node in list(world.nodes.values()):
            world.start(node)
        async with trio.open_nursery() as clients:
            load.start(clients, world.nursery)
            if world.fork("start").random() >= _FAULTS_FROM_THE_START:
                with trio.move_on_after(_FIRST_ELECTION_SECONDS):
                    while world.leader is None:  # noqa: ASYNC110 - the clock is simulated
                        await trio.sleep(0.05)
            await injector.run(world.plan.seconds)
            injector.repair_all()
            world.is_over.set()
            await outlast_faults(world)
        await force_if_needed(world)
        await wait_for_convergence(world, load.operator)
        await load.finish()
        await load.use_healthy_cluster(await wait_for_convergence(world, load.operator))
        if world.plan.prefetch_seconds and world.plan.fills_log:
            await fill_log_during_prefetch(world, await wait_for_convergence(world, load.operator))
        await inject_single_fault(world, await wait_for_convergence(world, load.operator))
        load.check()
        load.leave()
        if world.plan.reserve_bytes and not world.plan.has_large_store:
            await fill_and_free(world, await wait_for_convergence(world, load.operator))
            await wait_for_convergence(world, load.operator)
        await check_at_rest(partial(_unremoved_members, world))
        await _cut_all_power(world)
        await wait_for_convergence(world, load.operator)
        world.nursery.cancel_scope.cancel()


def _unremoved_members(world: World) -> dict[str, object]:
    """Return the running members that the cluster has not removed, by name.

    A learner that missed its removal rightly keeps trying to publish its name. Only a refused stream would tell it, but
    this network has no streams, and all the peers that it knows may be gone.
    """
    removed = world.oracle.members.since(world.oracle.applied_index)[-1].removed
    return {one.node.name: one.member for one in world.processes if one.node.member_id not in removed}


async def _cut_all_power(world: World) -> None:
    """Cut the power of all members at once and restart them, which leaves only durable data."""
    world.trace.note("fault", "power cut on all members")
    nodes = [process.node for process in world.processes]
    for node in nodes:
        await node.crash(is_power_cut=True)
    for node in nodes:
        world.start(node)


def run_seed(seed: int, echo: Callable[[str], None] | None = None) -> Outcome:
    """Run the plan for `seed`."""
    return replace(run_plan(make_plan(seed), echo), is_seeds_own=True)


def run_plan(
    plan: Plan, echo: Callable[[str], None] | None = None, prepare: Callable[[World], None] = lambda world: None
) -> Outcome:
    """Run `plan` in a temporary directory. `prepare` may modify the world first, for example to inject a bug."""
    trace = Trace(echo)
    directory = Path(tempfile.mkdtemp(prefix=f"sim-{plan.seed}-", dir=_ram_directory()))
    seconds = 0.0

    async def main(clock: loop.Clock) -> None:
        nonlocal seconds
        meter = MeteredEngine.meter = WorkMeter(clock)
        trio.lowlevel.add_instrument(meter)
        try:
            world = World(plan, clock, directory, trace)
            prepare(world)
            await simulate(world)
        finally:
            seconds = trio.current_time()

    violation = None
    _collect_garbage_occasionally()
    try:
        with (
            _limited_cpu_time(),
            simulated(),
            in_place_of_rocksdb(MeteredEngine if plan.has_large_store else Engine),
            _without_threads_or_entropy(plan.seed),
            # The calls that a member makes for locks would otherwise have tasks that outlive its crash.
            patch.object(local_client, "LocalCall", UnaryCall),
            patch.object(autopilot, "AUTOPILOT_SECONDS", INTERVAL_SECONDS),
            patch.object(read_caches, "PinnedViews", partial(read_caches.PinnedViews, clock=trio.current_time)),
            failing_on_tracebacks(echo),
            with_large_records_from(plan.large_record_bytes),
            shrunk_for_a_large_store() if plan.has_large_store else shrunk(plan.seed, plan.shrunk_share),
        ):
            loop.run(plan.seed, main)
    except (Exception, BaseExceptionGroup) as error:
        violation = describe_error(error)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return Outcome(plan.seed, trace.digest, seconds, dict(trace.counts), violation, tuple(trace.last_lines))


@contextmanager
def _limited_cpu_time() -> Iterator[None]:
    """Raise an error in a run that has used too much CPU time. `WorkMeter` cannot see a loop without a checkpoint."""

    def give_up(*_: object) -> None:
        raise RuntimeError(f"the run has used {_CPU_LIMIT_SECONDS} s of CPU time")

    previous = signal.signal(signal.SIGVTALRM, give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, _CPU_LIMIT_SECONDS, 1)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


@contextmanager
def _without_threads_or_entropy(seed: int) -> Iterator[None]:
    """Make password hashes, tokens and defragmentation depend on the seed alone."""
    rng = random.Random(f"entropy {seed}")

    async def run_inline(function: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
        await trio.sleep(rng.choice((0.0, 0.001, 0.05)))
        return function(*arguments)

    def make_salt(cost: int, prefix: bytes) -> bytes:
        return b"$%b$%02d$%021d." % (prefix, cost, rng.getrandbits(64))

    with (
        patch.object(trio.to_thread, "run_sync", run_inline),
        patch.object(secrets, "choice", rng.choice),
        patch.object(assembly, "time", SimpleNamespace(time=lambda: _JWT_DATE_SECONDS)),
        patch.object(passwords, "bcrypt", SimpleNamespace(**vars(bcrypt) | {"gensalt": make_salt})),
    ):
        yield


def _collect_garbage_occasionally() -> None:
    """Collect garbage between runs, only occasionally, and exclude the imported modules from collection."""
    number = next(_numbers)
    if number % _RUNS_PER_COLLECTION == 0:
        gc.collect()
    if number == 0:
        gc.freeze()
        gc.set_threshold(_COLLECTOR_THRESHOLD, 50, 50)


def _ram_directory() -> str | None:
    """Return /dev/shm, where syncs are free, or None to use the default temporary directory."""
    memory = Path("/dev/shm")
    try:
        return str(memory) if shutil.disk_usage(memory).free > _REQUIRED_FREE_BYTES else None
    except OSError:
        return None
