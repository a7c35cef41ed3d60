"""A limited number of places for long jobs, of which no client can take all."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from dualmode.rpc.fair_queue import FairQueue, Party, wait_in

#: A user may hold this many times as many places as are free, and a connection as many as are free.
_USER_FACTOR: Final = 3


class Places:
    """A fair semaphore whose shares shrink as it fills.

    Of 16 places, one connection gets at most 8 and one user at most 12, so clients that stall cannot block a newcomer.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self._of_party = Counter[Party]()
        self._of_user = Counter[str]()
        self._waiting: FairQueue[trio.lowlevel.Task] = FairQueue()

    @asynccontextmanager
    async def hold(self, party: Party) -> AsyncIterator[None]:
        """Wait for a place within the party's share, and hold it for the duration of the block."""
        if self._has_share(party):
            self._count(party, 1)
        else:
            await wait_in(self._waiting, party)
        try:
            yield
        finally:
            self._count(party, -1)
            while (following := self._waiting.next_party(self._has_share)) is not None:
                self._count(following, 1)
                trio.lowlevel.reschedule(self._waiting.take_from(following))

    def _has_share(self, party: Party) -> bool:
        return self._of_party[party] < self._free and self._of_user[party.user] < _USER_FACTOR * self._free

    def _count(self, party: Party, change: int) -> None:
        self._free -= change
        self._of_party[party] += change
        self._of_user[party.user] += change
        if not self._of_party[party]:
            del self._of_party[party]
        if not self._of_user[party.user]:
            del self._of_user[party.user]
