"""Does: lets work that takes long have the loop a step at a time, one step in each of its turns, and in a fair order.

Whoever has much to do awaits `step` before each piece of a millisecond or two. However many of them there are, only one
goes on in a turn of the loop, so a small request waits for one step at most. `FairQueue` says who.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from dualmode.rpc.fair_queue import FairQueue, Party

#: Answers that are put together at once: each keeps a view of the store alive, and some 8 MiB at most.
LONG_ANSWERS_AT_ONCE: Final = 16


async def _nobody() -> None:
    """No thread needs the interpreter's lock."""


class LongWork:
    """Of one loop. `places` bounds how many have begun and not ended; others wait for theirs. `give_way` is awaited
    before each step."""

    def __init__(self, places: int = LONG_ANSWERS_AT_ONCE, give_way: Callable[[], Awaitable[None]] = _nobody) -> None:
        self._give_way = give_way
        self._waiting: FairQueue[trio.lowlevel.Task] = FairQueue()
        #: Somebody goes on in this turn of the loop, or in the next.
        self._is_taken = False
        self._free_places = places
        self._at_the_door: FairQueue[trio.lowlevel.Task] = FairQueue()

    async def step(self, party: Party) -> None:
        """Returns when this one may do a piece of its work. What it does until it awaits something is that piece."""
        if self._is_taken:
            await _wait_in(self._waiting, party)
        else:
            self._is_taken = True
            try:
                await trio.lowlevel.checkpoint()
            except trio.Cancelled:
                self._pass_on()
                raise
        try:
            await self._give_way()
        finally:
            self._pass_on()

    def _pass_on(self) -> None:
        """The next one goes on in the next turn."""
        self._is_taken = _wake(self._waiting)

    @asynccontextmanager
    async def place(self, party: Party) -> AsyncIterator[None]:
        """For the time of a whole piece of long work."""
        if self._free_places:
            self._free_places -= 1
        else:
            await _wait_in(self._at_the_door, party)
        try:
            yield
        finally:
            if not _wake(self._at_the_door):  # else it has got the place
                self._free_places += 1


def _wake(queue: FairQueue[trio.lowlevel.Task]) -> bool:
    """Whether there was somebody."""
    task = queue.take()
    if task is None:
        return False
    trio.lowlevel.reschedule(task)
    return True


async def _wait_in(queue: FairQueue[trio.lowlevel.Task], party: Party) -> None:
    task = trio.lowlevel.current_task()
    queue.add(party, task)

    def give_up(_: Any) -> trio.lowlevel.Abort:
        queue.remove(party, task)
        return trio.lowlevel.Abort.SUCCEEDED

    await trio.lowlevel.wait_task_rescheduled(give_up)
