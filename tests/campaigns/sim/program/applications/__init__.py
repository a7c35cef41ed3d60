"""The programs that use the cluster, each in its own process, through the real client.

Each of their tasks runs until the run is over, and then shows that it works again before it returns.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from tests.campaigns.sim.program.applications import (
    cached,
    impatient,
    keep_alives,
    keys,
    leases,
    locks,
    observers,
    operations,
    permissions,
    readers,
    services,
    transactions,
    watches,
)
from tests.campaigns.sim.program.applications.application import Application, Shared
from tests.campaigns.sim.program.cut_offs import CutOffs
from tests.campaigns.sim.program.history import History
from tests.campaigns.sim.program.liveness import RECOVERY_SECONDS, keep_trying
from tests.campaigns.sim.program.world import World, spawn, until
from tests.campaigns.sim.trace import Violation

_PROCESSES: Final = 2
_TASKS: Final = {
    "writer": (keys.write,),
    "json": (keys.write_json,),
    "watches": (watches.watch_on_one_stream, watches.watch_on_one_stream),
    "readers": (readers.list_then_watch, readers.mirror),
    "cached": (cached.read_serializably,),
    "keep_alives": (keep_alives.keep_alive,),
    "leases": (leases.hold_leases,),
    "impatient": (impatient.abandon_calls,),
    "compactions": (keys.compact,),
    "registration": (operations.unregister_proxy,),
    "permissions": (permissions.trespass,),
    "locks": (locks.hold_locks, locks.hold_locks),
    "observers": (observers.observe_election,),
    "services": (services.serve, services.serve),
    "counters": (transactions.count, transactions.transfer),
    "monitoring": (operations.monitor,),
    "maintenance": (operations.maintain,),
}


async def prepare(world: World) -> None:
    """Create the users and leases that the plan's applications expect."""

    async def attempt() -> None:
        async with world.client(world.members[0].url) as client:
            if world.has_auth:
                await permissions.add_limited_user(client, world.plan.namespace)
            if "keep_alives" in world.plan.applications:
                await keep_alives.grant_leases(client)

    await keep_trying("cannot prepare the applications", RECOVERY_SECONDS, attempt)


class Applications:
    """Starts the plan's applications on one cluster."""

    def __init__(self, world: World, history: History) -> None:
        self._shared = Shared(world, history, CutOffs(world))
        self._unfinished: list[str] = []
        names = [f"app{len(world.applications) + number + 1}" for number in range(_PROCESSES)]
        world.applications = [spawn(name, world.add_host(name), partial(self._run, name)) for name in names]

    async def _run(self, name: str) -> None:
        async def run_task(task: object, label: str) -> None:
            self._unfinished.append(label)
            application = Application(self._shared, label)
            async with application.client:
                await task(application)
            self._unfinished.remove(label)

        tasks = [task for kind in self._shared.world.plan.applications for task in _TASKS[kind]]
        async with trio.open_nursery() as nursery:
            for number, task in enumerate(tasks):
                nursery.start_soon(run_task, task, f"{name}.{number} {task.__name__}")

    async def finish(self) -> None:
        """Stop the applications. Raises Violation if one cannot complete its work."""
        self._shared.is_over = True
        if not await until(lambda: not self._unfinished, RECOVERY_SECONDS):
            raise Violation(f"no recovery: {self._unfinished} have not finished within {RECOVERY_SECONDS:g} s")
        locks.check_holders(self._shared)
