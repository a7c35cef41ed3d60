"""A server can be closed while it starts, as when a member is removed just as it opens its listeners."""

import pytest
import trio

from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.runtime.task_owner import TaskOwner


async def test_a_server_that_is_closed_during_its_start_reports_the_start_and_stops(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    """`close` is injected just before the server starts its tasks. `nursery.start` must neither raise nor hang."""
    server = Server([], MuxBuilder().build(), ServerOptions())
    run_tasks, steps = TaskOwner.run, []

    async def close_first(owner: TaskOwner, nursery: trio.Nursery, *, task_status: trio.TaskStatus[None]) -> None:
        await server.close()
        steps.append("closed")
        await run_tasks(owner, nursery, task_status=task_status)

    monkeypatch.setattr(TaskOwner, "run", close_first)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(server.run)
            steps.append("started")
    assert steps == ["closed", "started"]
