"""The return of freed memory to the operating system.

glibc keeps the pages of freed blocks, such as delivered watch events and the copies that parsing a response takes. A
larger block cannot reuse the gaps, which count toward the memory limit although the budget does not count them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.runtime.memory_budget import MemoryBudget

#: The rise in uncharged memory that is worth a walk through the heap, and the interval between checks.
FREED_BYTES: Final = 4 * 1024 * 1024
CHECK_SECONDS: Final = 0.2


async def return_freed_memory(budget: MemoryBudget, resident: Callable[[], int], trim: Callable[[], None]) -> None:
    """Call `trim` whenever the `resident` bytes that `budget` does not count have risen by `FREED_BYTES`.

    Runs until cancelled.
    """

    def uncharged_bytes() -> int:
        return resident() - sum(pool.used_bytes for pool in budget.pools().values())

    lowest_bytes = uncharged_bytes()
    while True:
        await trio.sleep(CHECK_SECONDS)
        if (now_bytes := uncharged_bytes()) - lowest_bytes >= FREED_BYTES:
            trim()
            lowest_bytes = uncharged_bytes()
        else:
            lowest_bytes = min(lowest_bytes, now_bytes)
