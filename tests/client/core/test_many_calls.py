"""More concurrent calls than a server allows on one connection."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

import dualmode
from tests.client.programs import Program, on_every_loop

CALLS = 10


class Tasks:
    """A nursery or a task group, which yields the function that starts a task."""

    async def __aenter__(self) -> Callable[..., object]:
        if trio.lowlevel.in_trio_run():
            self._group = trio.open_nursery()
            return (await self._group.__aenter__()).start_soon
        self._group = asyncio.TaskGroup()
        group = await self._group.__aenter__()
        return lambda work: group.create_task(work())

    async def __aexit__(self, *exc_info: object) -> None:
        await self._group.__aexit__(*exc_info)


@pytest.fixture(scope="module")
def member() -> Iterator[dualmode.Member]:
    with dualmode.Member(max_concurrent_streams=CALLS) as member:
        yield member


@pytest.mark.slow
@on_every_loop
def test_calls_beyond_the_servers_stream_limit_all_get_a_response(
    run: Callable[[Program], None], member: dualmode.Member
) -> None:
    counts = []

    async def program() -> None:
        async with member.async_client() as client, Tasks() as start:

            async def call() -> None:
                counts.append(await client.count("a"))

            for _ in range(CALLS * 30):
                start(call)

    run(program)
    assert counts == [0] * CALLS * 30


@on_every_loop
def test_watches_leave_streams_free_for_calls(run: Callable[[Program], None], member: dualmode.Member) -> None:
    """The member allows `CALLS` streams per connection, so the client opens more connections, but only a few."""

    async def program() -> None:
        async with member.async_client(timeout=5) as client, AsyncExitStack() as watches:
            for _ in range(CALLS * 2):
                await watches.enter_async_context(client.watch("a"))
            for _ in range(5):
                async with Tasks() as start:
                    for _ in range(CALLS * 2):
                        start(partial(client.count, "a"))
            assert _open_connections(client) < 6  # existing connections are reused

    run(program)


def _open_connections(client: dualmode.AsyncClient) -> int:
    return sum(map(len, client.cluster.link._shared.values()))


@pytest.mark.slow
def test_closing_many_watches_in_a_burst_does_not_break_the_connection(
    shared_member: dualmode.Member, caplog: pytest.LogCaptureFixture
) -> None:
    """Servers close a connection that resets streams too quickly."""
    caplog.set_level(logging.INFO, "dualmode.client")

    async def program() -> None:
        async with shared_member.async_client(timeout=60) as client, client.watch("survivor") as survivor:
            watches = await asyncio.gather(*(client.watch("closed").__aenter__() for _ in range(1500)))
            caplog.clear()
            for watch in watches:
                watch.close()
            await client.put("survivor", "x")
            assert (await survivor.next(60)).text == "x"

    asyncio.run(program())
    assert "interrupted" not in caplog.text
