"""Does: lets tasks wait for what callbacks tell them, again and again, and lose none of it.

A `trio.Event` is set once. Whoever makes a new one in a loop forgets what was set in between, or takes the event away
from somebody else who waits for it; so nobody does (a test looks for it).

    WakeUp     one task waits, to do what there is to do. Set while it is at work, it is remembered.
    Signal     any number wait until something has changed. Each looks for itself whether it has what it waits for,
               and waits again without awaiting anything in between.
"""

from __future__ import annotations

import trio


class WakeUp:
    """Tells one task that there is something to do."""

    __slots__ = ("_event", "is_set")

    def __init__(self) -> None:
        #: Whether there is something to do that the task has not begun with.
        self.is_set = False
        self._event: trio.Event | None = None

    def set(self) -> None:
        """There is something to do; once more is not owed."""
        self.is_set = True
        if self._event is not None:
            self._event.set()
            self._event = None

    def clear(self) -> None:
        """The task begins to look: it will see all that was there up to now."""
        self.is_set = False

    async def wait(self) -> None:
        """Returns when it has been set since the last time it returned; at once if it is set already."""
        if self.is_set:
            await trio.lowlevel.checkpoint()
        while not self.is_set:
            self._event = trio.Event()
            await self._event.wait()
        self.is_set = False


class Signal:
    """Whoever waits when it is set goes on; who comes later waits for the next time. Setting it for nobody is free."""

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event: trio.Event | None = None

    @property
    def is_awaited(self) -> bool:
        """Whether somebody waits, or has given up waiting since it was set last."""
        return self._event is not None

    def set(self) -> None:
        """Wakes everybody who waits now."""
        event = self._event
        if event is not None:
            self._event = None
            event.set()

    async def wait(self) -> None:
        """Returns once it is set after this call."""
        if self._event is None:
            self._event = trio.Event()
        await self._event.wait()
