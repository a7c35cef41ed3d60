"""The return of the memory of delivered or discarded watch events to the operating system.

Backlogs consist of many small blocks. glibc keeps their pages after they are freed, and a large response cannot reuse
the gaps, so both would count toward the memory limit although the budget has room for only one of them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.runtime.memory_budget import BudgetPool

#: The fall in a pool's use that is worth a walk through the heap, and the interval between checks.
FREED_BYTES: Final = 2 * 1024 * 1024
CHECK_SECONDS: Final = 0.2


async def return_freed_memory(pool: BudgetPool, trim: Callable[[], None]) -> None:
    """Call `trim` whenever the use of `pool` has fallen by `FREED_BYTES`, until cancelled."""
    highest_bytes = 0
    while True:
        await trio.sleep(CHECK_SECONDS)
        highest_bytes = max(highest_bytes, pool.used_bytes)
        if highest_bytes - pool.used_bytes >= FREED_BYTES:
            highest_bytes = pool.used_bytes
            trim()
