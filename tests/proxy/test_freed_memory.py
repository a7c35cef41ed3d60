"""When a proxy returns freed memory to the operating system."""

import trio

from dualmode.proxy.freed_memory import FREED_BYTES, return_freed_memory
from dualmode.runtime.memory_budget import Account, MemoryBudget


async def test_the_heap_is_trimmed_once_for_each_large_fall(nursery, autojump_clock):
    budget, trimmed_at = MemoryBudget(), []
    claim = Account(budget, "client:1").standing.take(0)
    nursery.start_soon(return_freed_memory, budget.standing, lambda: trimmed_at.append(claim.size_bytes))
    for size_bytes in (FREED_BYTES, 3 * FREED_BYTES, 2 * FREED_BYTES + 1, 2 * FREED_BYTES, 0):
        claim.resize(size_bytes)
        await trio.sleep(1)
    assert trimmed_at == [2 * FREED_BYTES, 0]
