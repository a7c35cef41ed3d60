"""Messages that are larger than a flow-control window."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack
from random import Random

import pytest

import dualmode
from dualmode.client.core import session
from dualmode.http.interface import Fields
from dualmode.rpc.grpc.framing import frame
from tests.client.programs import Program, on_every_loop
from tests.harness.servers import Server


@pytest.mark.slow
def test_large_messages_complete_without_waiting_for_a_liveness_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    """Window updates are sent and used immediately."""
    monkeypatch.setattr(session, "_SHORTEST_SILENCE_SECONDS", 3600.0)
    monkeypatch.setattr(session, "_LONGEST_SILENCE_SECONDS", 3600.0)
    with dualmode.Member() as member, member.client() as etcd:
        for number in range(4):
            etcd.put(f"long/{number}", "x" * 1_000_000)
        assert sum(len(kv.value) for kv in etcd.get_prefix("long/")) == 4_000_000


@pytest.mark.slow
@on_every_loop
def test_unread_watches_block_no_call(run: Callable[[Program], None], etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client, AsyncExitStack() as unread:
            for _ in range(6):
                await unread.enter_async_context(client.watch("unread"))
            for _ in range(5):  # more than the server may send ahead on each
                await client.put("unread", bytes(1_000_000))
            assert await client.get("unread") is not None

    run(program)


@pytest.mark.parametrize("seed", range(8))
def test_large_and_small_messages_are_split_wherever_their_chunks_end(seed: int) -> None:
    random = Random(seed)
    messages = [random.randbytes(random.choice([0, 3, 2**20 - 1, 2**20, 2**20 + 9])) for _ in range(6)]
    body, call, position = b"".join(map(frame, messages)), session.CallState(Fields(), b"", 1, 1, False), 0
    while position < len(body):
        size_bytes = random.choice([1, 4, 5, 16_384, 2**20 + 5, 2**21])
        call.feed(body[position : position + size_bytes])
        position += size_bytes
    assert list(call.messages) == messages
