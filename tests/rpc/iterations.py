"""A trio instrument that counts event-loop iterations."""

from __future__ import annotations

import trio
import trio.lowlevel
import trio.testing


class IterationCounter(trio.abc.Instrument):
    """A counter of event-loop iterations."""

    def __init__(self) -> None:
        self.number = 0

    def after_io_wait(self, timeout: float) -> None:
        self.number += 1
