"""The limit on the keys and bytes that applying entries may touch without a chance to pause."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Final

from dualmode.storage.cold_reads import ColdReads


@dataclass(frozen=True, slots=True)
class ApplyBudget:
    """The work of one apply batch. It affects timing, but never a result."""

    #: The keys that are compared, read or changed. Uncompiled, that is up to 10 ms.
    keys: int = 256
    #: The size of the stored records that are loaded. The default lets one batch compare and replace the largest value.
    size_bytes: int = 4 * 1024 * 1024
    #: The wait after the budget is spent. A simulation sets it, so that its clock advances.
    pause_seconds: float = 0.0
    #: The longest that budgets follow each other in one event-loop iteration, to match the time that other work takes.
    turn_seconds: float = 0.03

    def for_step(self) -> ApplyBudget:
        """Return the budget of one step of a paused entry, which takes 1 to 2 ms by default.

        A batch must hold a whole entry, but a step need not, and a forwarded call waits for a step at every hop.
        """
        return ApplyBudget(max(self.keys // 2, 1), max(self.size_bytes // 4, 1))


DEFAULT_BUDGET: Final = ApplyBudget()
#: For batches outside a running member, where nothing waits for the event loop.
NO_BUDGET: Final = ApplyBudget(1 << 60, 1 << 60)


class OverBudgetError(Exception):
    """An entry needs more than what is left of the budget. It has changed nothing."""


class Meter:
    """What is left of a budget. With `cold_reads`, elapsed time can use it up too."""

    __slots__ = ("_began_at", "_cold_reads", "bytes_left", "keys_left")

    def __init__(self, budget: ApplyBudget, cold_reads: ColdReads | None = None) -> None:
        self._cold_reads = None if budget is NO_BUDGET else cold_reads
        self._began_at = time.perf_counter()
        self.keys_left = budget.keys
        self.bytes_left = budget.size_bytes

    @property
    def is_spent(self) -> bool:
        """Whether no further work should start."""
        return self.keys_left <= 0 or self.bytes_left <= 0 or self.is_overdue

    @property
    def is_overdue(self) -> bool:
        """Whether the store is cold and the work has taken too long."""
        cold = self._cold_reads
        return cold is not None and cold.is_cold and cold.is_overdue(self._began_at)

    def note(self, keys: int, size_bytes: int) -> None:
        """Record work that is done regardless of the budget."""
        self.keys_left -= keys
        self.bytes_left -= size_bytes

    def charge(self, keys: int, size_bytes: int) -> None:
        """Record work, and raise `OverBudgetError` if it exceeds the budget."""
        self.keys_left -= keys
        self.bytes_left -= size_bytes
        if self.keys_left < 0 or self.bytes_left < 0 or self.is_overdue:
            raise OverBudgetError
