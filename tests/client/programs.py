"""Helpers that run one test program on each driver: blocking, asyncio and trio."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

import dualmode
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.embed.member import wait_until

#: Takes the arguments of a client and returns an async context manager for it.
OpenClient = Callable[..., Any]
Program = Callable[[], Coroutine[Any, Any, None]]


@asynccontextmanager
async def open_blocking(*endpoints: str, **options: Any) -> AsyncIterator[dualmode.AsyncClient]:
    """Open the client that `dualmode.Client` wraps, whose coroutines block instead of suspending."""
    client = dualmode.AsyncClient(*endpoints, link=BlockingLink(), **options)
    try:
        yield client
    finally:
        await client.aclose()


def on_asyncio(program: Callable[[OpenClient], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(program(dualmode.AsyncClient))


def on_trio(program: Callable[[OpenClient], Coroutine[Any, Any, None]]) -> None:
    trio.run(program, dualmode.AsyncClient)


def blocking(program: Callable[[OpenClient], Coroutine[Any, Any, None]]) -> None:
    finish(program(open_blocking))


#: `run(program)` calls `program(open_client)` on each of the three drivers.
on_every_driver = pytest.mark.parametrize("run", [on_asyncio, on_trio, blocking])
#: `run(program)` calls `program()` on each of the two event loops.
on_every_loop = pytest.mark.parametrize(
    "run", [lambda program: asyncio.run(program()), trio.run], ids=["asyncio", "trio"]
)


async def run_concurrently(*programs: Program) -> None:
    """Run programs concurrently, as tasks or, on the blocking driver, as threads."""
    if trio.lowlevel.in_trio_run():
        async with trio.open_nursery() as nursery:
            for program in programs:
                nursery.start_soon(program)
    elif asyncio._get_running_loop() is not None:
        await asyncio.gather(*(program() for program in programs))
    else:
        with ThreadPoolExecutor(len(programs)) as pool:
            list(pool.map(lambda program: finish(program()), programs))


async def cancel_when(work: Callable[[], Awaitable[object]], condition: Callable[[], bool]) -> None:
    """Cancel `work`, on whichever loop is running, as soon as the condition is true."""
    if trio.lowlevel.in_trio_run():
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work)
                await trio.to_thread.run_sync(wait_until, condition, 30, "the work has started")
                scope.cancel()
        return
    task = asyncio.ensure_future(work())
    await asyncio.to_thread(wait_until, condition, 30, "the work has started")
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def run_in_fork(work: Callable[[], object]) -> None:
    """Run `work` in a forked child and check that it succeeds."""
    child = os.fork()
    if not child:
        try:
            work()
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
