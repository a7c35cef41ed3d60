"""When a proxy returns freed memory to the operating system."""

import trio

from dualmode.proxy.freed_memory import FREED_BYTES, return_freed_memory
from dualmode.runtime.memory_budget import Account, MemoryBudget


class Heap:
    """A heap that keeps freed memory until it is trimmed."""

    def __init__(self):
        self.budget = MemoryBudget()
        self.claim = Account(self.budget, "client:1").standing.take(0)
        self.free_bytes = self.untrimmable_bytes = self.trims = 0

    def resident_bytes(self):
        return self.claim.size_bytes + self.free_bytes + self.untrimmable_bytes

    def trim(self):
        self.free_bytes, self.trims = 0, self.trims + 1


async def started_heap(nursery):
    heap = Heap()
    nursery.start_soon(return_freed_memory, heap.budget, heap.resident_bytes, heap.trim)
    await trio.sleep(1)
    return heap


async def test_the_heap_is_trimmed_once_enough_is_free_even_if_no_charge_has_fallen(nursery, autojump_clock):
    heap = await started_heap(nursery)
    heap.claim.resize(10 * FREED_BYTES)
    heap.free_bytes = FREED_BYTES - 1
    await trio.sleep(1)
    assert heap.trims == 0
    heap.free_bytes += 1
    await trio.sleep(1)
    assert (heap.trims, heap.free_bytes) == (1, 0)


async def test_memory_that_stays_in_use_causes_one_trim_and_hides_no_later_need(nursery, autojump_clock):
    heap = await started_heap(nursery)
    heap.untrimmable_bytes = 10 * FREED_BYTES
    await trio.sleep(10)
    assert heap.trims == 1
    heap.untrimmable_bytes = 0
    await trio.sleep(1)
    heap.free_bytes = FREED_BYTES
    await trio.sleep(1)
    assert heap.trims == 2
