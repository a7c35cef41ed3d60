"""Does: everything a member takes from the machine that a simulation or a test gives it differently: chance, the date,
threads, room on the disk.

The loop's clock is trio's, which a simulation replaces as a whole.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

import trio

from dualmode.member.replica.disk_sync import DiskSync
from dualmode.member.replica.free_space import StatVfs


class DiskSyncing(Protocol):
    """The way to the disk (see `disk_sync.DiskSync`)."""

    @property
    def is_quick(self) -> bool: ...

    @property
    def is_bearable(self) -> bool: ...

    def sync_inline(self, sync: Callable[[], None]) -> None: ...

    async def sync(self, sync: Callable[[], None]) -> None: ...

    async def run(self, function: Callable[[], object]) -> None: ...

    async def let_finish(self) -> None: ...

    def close(self) -> None: ...


class RunBlocking(Protocol):
    """Runs a function that blocks, while the loop goes on; gives and raises what it does."""

    async def __call__(self, function: Callable[..., Any], /, *arguments: Any) -> Any: ...


async def run_in_thread(function: Callable[..., Any], /, *arguments: Any) -> Any:
    """In one of trio's threads."""
    return await trio.to_thread.run_sync(function, *arguments)


@dataclass(frozen=True, slots=True)
class Environment:
    """The defaults are the machine's own."""

    dice: random.Random = field(default_factory=random.SystemRandom)
    unix_seconds: Callable[[], float] = time.time
    make_disk_sync: Callable[[Callable[[float], None]], DiskSyncing] = DiskSync
    run_blocking: RunBlocking = run_in_thread
    statvfs: StatVfs = os.statvfs
