"""Queued reads wait for as long as their client keeps reading."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.edge.flusher import Flusher
from dualmode.member.kv.read_queue import UNREAD_BYTES, ReadQueue
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS, UNREAD
from dualmode.rpc.step_scheduler import StepScheduler
from dualmode.runtime.fair_queue import Party


@pytest.mark.parametrize(("read_bytes", "served"), [(0, 0), (1, 3), (3, 3)])
async def test_queued_reads_fail_only_if_the_client_reads_nothing(mock_clock, read_bytes, served):
    """Each response restores the same backlog, which the client reads in one step or in three."""
    queue, outcomes = ReadQueue(Flusher(), StepScheduler(), lambda call: Party("user", "connection")), []
    call = SimpleNamespace(unread_bytes=UNREAD_BYTES + 3, is_awaited=True, fail=outcomes.append)

    def respond():
        outcomes.append("served")
        call.unread_bytes = UNREAD_BYTES + 3

    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        for _ in range(3):
            assert queue.defers(call, respond)
        while len(outcomes) < 3:
            for _ in range(4):
                mock_clock.jump(READER_TIMEOUT_SECONDS / 10)
                await wait_all_tasks_blocked()
            call.unread_bytes -= read_bytes
        nursery.cancel_scope.cancel()
    assert outcomes == ["served"] * served + [UNREAD] * (3 - served)
