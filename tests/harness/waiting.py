"""Poll for a condition that the code under test does not signal: `eventually` blocks, and `until` is awaited."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import trio


class NotInTimeError(AssertionError):
    """A condition was still false at its timeout."""


def eventually(
    condition: Callable[[], Any], description: str, timeout_seconds: float = 30, interval_seconds: float = 0.05
) -> Any:
    """Poll `condition` until its result is true, and return that result. Raises NotInTimeError after the timeout."""
    deadline = time.monotonic() + timeout_seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise NotInTimeError(f"not within {timeout_seconds:g} s: {description}")
        time.sleep(interval_seconds)
    return result


async def until(condition: Callable[[], object], timeout_seconds: float = 60, interval_seconds: float = 0.005) -> None:
    """Poll `condition`, which may be a coroutine function, until it is true. Raises NotInTimeError after the timeout.

    Under trio, the timeout follows the loop's clock, which may be simulated.
    """
    now = trio.current_time if trio.lowlevel.in_trio_run() else time.monotonic
    deadline = now() + timeout_seconds
    while not (await result if isinstance(result := condition(), Awaitable) else result):
        if now() > deadline:
            raise NotInTimeError(f"the condition did not become true within {timeout_seconds:g} s")
        await sleep(interval_seconds)


async def sleep(seconds: float) -> None:
    """Sleep on whichever of the client's drivers is running: trio, asyncio or the blocking one."""
    if trio.lowlevel.in_trio_run():
        await trio.sleep(seconds)
    elif asyncio._get_running_loop() is not None:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)  # noqa: ASYNC251
