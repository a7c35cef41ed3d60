"""Messages that are longer than what one side may send ahead."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack

import pytest

import dualmode
from dualmode.client.core import session
from tests.client.programs import LOOPS, Program
from tests.interop.servers import Server


def test_they_wait_for_no_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Room for more is told, and taken, as soon as there is some."""
    monkeypatch.setattr(session, "_SHORTEST_SILENCE_SECONDS", 3600.0)
    monkeypatch.setattr(session, "_LONGEST_SILENCE_SECONDS", 3600.0)
    with dualmode.Member() as member, member.client() as etcd:
        for number in range(4):
            etcd.put(f"long/{number}", "x" * 1_000_000)
        assert sum(len(one.value) for one in etcd.get_prefix("long/")) == 4_000_000


@LOOPS
def test_watches_that_nobody_reads_keep_no_call_waiting(run: Callable[[Program], None], etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, AsyncExitStack() as unread:
            for _ in range(6):
                await unread.enter_async_context(client.watch("unread"))
            for _ in range(5):  # more than the server may send ahead on each
                await client.put("unread", bytes(1_000_000))
            assert await client.get("unread") is not None

    run(program)
