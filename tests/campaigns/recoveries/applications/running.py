"""The tasks of the applications, and the record of their progress."""

from __future__ import annotations

import asyncio
import traceback
from contextlib import suppress
from threading import BrokenBarrierError

import dualmode
from tests.campaigns.recoveries.applications.holders import Holders

TTL_SECONDS = 4
POLL_SECONDS = 0.3
_RETRY_SECONDS = 0.5
#: The errors that the manual tells a program to expect in a recovery.
EXPECTED = (dualmode.EtcdError, TimeoutError, BrokenBarrierError)


class Application:
    """The programs that use one name. They are idle most of the time, which keeps a sequence cheap."""

    def __init__(self, name, rng):
        self.name, self.key = name, f"app/{name}"
        #: Each program's latest error, and the programs that have to make progress.
        self.errors, self.pending = {}, set()
        self._rng = rng
        self._hurry = asyncio.Event()

    def expect_progress(self):
        self.pending = set(self.errors)
        self._hurry.set()

    def note_progress(self, program):
        self.pending.discard(program)
        if not self.pending:
            self._hurry.clear()

    async def dwell(self):
        """Stay in the present state for a random time, or only briefly while progress is expected."""
        await asyncio.sleep(POLL_SECONDS)
        with suppress(TimeoutError):
            await asyncio.wait_for(self._hurry.wait(), self._rng.uniform(0, 10))


class Applications:
    """All applications of a sequence."""

    def __init__(self, rng):
        self.violations = []
        self.holders = Holders(self.violations)
        #: The name and the condition of each holder that has released its lock.
        self.former_conditions = []
        self._rng = rng
        self._by_name, self._tasks = {}, []

    def start(self, name, label, function, *arguments, is_awaited=True):
        """Repeat `function(application, progress, *arguments)`, which calls `progress()` when it has done its job."""
        application = self._by_name.setdefault(name, Application(name, self._rng))
        if is_awaited:
            application.errors[label] = None

        async def repeat():
            while True:
                try:
                    await function(application, lambda: application.note_progress(label), *arguments)
                except EXPECTED as error:
                    if is_awaited:
                        application.errors[label] = error
                    await asyncio.sleep(_RETRY_SECONDS)
                except Exception:
                    self.violations.append(f"a program has crashed: {name}, {label}, {traceback.format_exc()!r}")
                    return

        self._tasks.append(task := asyncio.create_task(repeat()))
        return task

    def expect_progress(self):
        for application in self._by_name.values():
            application.expect_progress()

    def waiting(self):
        """Return a description of each program that has made no progress since it was expected to."""
        return [
            f"{one.name}, {label}, last error {one.errors[label]!r}"
            for one in self._by_name.values()
            for label in sorted(one.pending)
        ]

    async def stop(self):
        while running := [task for task in self._tasks if task.cancel()]:
            await asyncio.wait(running, timeout=POLL_SECONDS)
