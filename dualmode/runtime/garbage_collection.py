"""Tune the cyclic garbage collector for start-up, which is mostly imports, and for a running server."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

#: Allocations between collections of the youngest generation. The request path creates no reference cycles.
COLLECTOR_THRESHOLD: Final = 50_000


@contextmanager
def collector_paused() -> Iterator[None]:
    """Disable the collector for a block of imports, whose objects it would scan repeatedly without freeing any."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def freeze_memory() -> None:
    """Exempt everything that start-up allocated from collection, and collect less often.

    Only for a process that does nothing but run a server.
    """
    gc.freeze()
    collect_rarely()


def collect_rarely() -> None:
    """Collect less often, as suits a process that does nothing but run a server."""
    gc.set_threshold(COLLECTOR_THRESHOLD, 20, 50)


def collect_all_garbage() -> None:
    """Free everything that is no longer used, even if it was frozen."""
    gc.unfreeze()
    gc.collect()
