"""Helpers for the tests of registrations and leader loops."""

import asyncio
import os
import threading
from contextlib import asynccontextmanager

import trio

from tests.harness.waiting import sleep, until

#: The shortest TTL that both kinds of server grant.
SHORT_TTL = 2
#: A TTL that no test waits out, so a key or lease that is left behind is seen.
LONG_TTL = 600


def unique(prefix):
    return f"{prefix}-{os.urandom(6).hex()}"


def jobs():
    """Return the client's background threads and tasks, without those of its connections."""
    if trio.lowlevel.in_trio_run():
        tasks = trio.lowlevel.current_root_task().child_nurseries[0].child_tasks
        return {task for task in tasks if task.name == "dualmode client"}
    if asyncio._get_running_loop() is not None:
        return {task for task in asyncio.all_tasks() if task.get_name() == "dualmode client"}
    # Python keeps listing a thread whose `start` was interrupted, and may be stuck there. Its job never runs.
    return {thread for thread in threading.enumerate() if thread.name == "dualmode client" and thread.is_alive()}


@asynccontextmanager
async def leaving_nothing(client, prefix):
    """Check that a block leaves no key under `prefix`, no lease and no job."""
    leases, before = set(await client.leases()), jobs()
    yield
    assert await client.count(prefix) == 0
    assert set(await client.leases()) <= leases
    await until(lambda: jobs() <= before)


class Work:
    """A leader's function that works until it is told to stop, and records its handles."""

    def __init__(self):
        self.begun, self.ended = [], []

    async def __call__(self, held):
        self.begun.append(held)
        try:
            if trio.lowlevel.in_trio_run() or asyncio._get_running_loop() is not None:
                await sleep(LONG_TTL)  # Only a cancellation ends this.
            else:
                await held.wait_lost()
        finally:
            self.ended.append(held)
