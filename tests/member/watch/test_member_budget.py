"""The watches of a running member, and their events, are charged to its memory budget."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.runtime.memory_budget import Account
from tests.budgets import is_unused, small_budget
from tests.harness.waiting import until
from tests.member.harness import running_member, submit
from tests.member.watch.fakes import FakeStream


@pytest.mark.slow
async def test_a_watch_waits_for_memory_and_then_receives_every_event(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        hub, client, budget = member.watch_hub, FakeStream(), small_budget(100_000)
        stream = hub.open_stream(client)
        stream.account, stream.on_memory = Account(budget, "a:1"), partial(hub.drained, stream)
        hub.create(stream, pb.WatchCreateRequest(key=b"a"), 0.0)
        held = stream.account.responses.take(200_000)
        await submit(member, pb.PutRequest(key=b"a", value=bytes(500_000)))
        await submit(member, pb.PutRequest(key=b"a"))
        assert len(client.sent) == 1
        held.release()
        with trio.fail_after(20):
            await until(lambda: not stream.lagging)
        events = [event for sent in client.sent for event in pb.WatchResponse.FromString(sent).events]
        assert [len(event.kv.value) for event in events] == [500_000, 0]
        hub.close_stream(stream)
        assert is_unused(budget)


@pytest.mark.slow
async def test_the_memory_of_watches_is_limited_per_connection(tmp_path: Path) -> None:
    """A watch with a 10,000-byte key fits twice into the rest of the budget. Another connection uses the reserve."""
    async with running_member(tmp_path) as member:
        hub, budget = member.watch_hub, small_budget(100_000)
        accounts = {address: Account(budget, address) for address in ("a:1", "a:2")}
        accounts["a:1"].standing.take(60_000)

        def is_created(address: str) -> bool:
            client = FakeStream()
            stream = hub.open_stream(client)
            stream.account = accounts[address]
            hub.create(stream, pb.WatchCreateRequest(key=bytes(10_000)), 0.0)
            return not pb.WatchResponse.FromString(client.sent[0]).canceled

        assert [is_created(address) for address in ("a:1", "a:1", "a:1", "a:2")] == [True, True, False, True]
        for stream in hub.open_streams()[:2]:
            hub.close_stream(stream)
        assert is_created("a:1")
