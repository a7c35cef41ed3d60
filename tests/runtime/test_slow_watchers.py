"""A proxy's slow watchers leave the reserve of its memory budget to other clients."""

from __future__ import annotations

from contextlib import ExitStack

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.sharing.client_output import ClientOutput
from dualmode.proxy.sharing.spool import Spool, SpoolSpace
from dualmode.proxy.sharing.spooled_response import SpooledResponse, Step
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.member.watch.fakes import FakeStream

MIB = 1 << 20


class UnreadStream(FakeStream):
    """The stream of a client that reads nothing. Like a connection, it charges its output to the budget."""

    def __init__(self, account: Account) -> None:
        super().__init__()
        self.queued_bytes = 0
        self._account = account

    def send_part(self, part: bytes, left_bytes: int) -> None:
        self.queued_bytes += len(part)
        self._account.responses.change(len(part))


async def test_hundreds_of_slow_watchers_of_a_large_response_leave_room_for_another_client(tmp_path, nursery):
    budget = MemoryBudget(256 * MIB)
    response = SpooledResponse(Spool(SpoolSpace([str(tmp_path)], 2 * MIB), Account(budget, "member:1")), floors=[1])
    events = pb.WatchResponse(events=[{"kv": {"key": b"k", "value": bytes(MIB), "mod_revision": 2}}])
    await response.append(pb.WatchResponse(), Step.of(events), left_bytes=0)
    streams = [UnreadStream(Account(budget, f"watcher:{number}")) for number in range(300)]
    with ExitStack() as stack:
        for stream in streams:
            output = ClientOutput(stream, budget, nursery.start_soon, on_drained=lambda: None)
            stack.callback(output.close)
            output.send_spooled(response, floors={0: 1})
        response.end_writing()
        await trio.testing.wait_all_tasks_blocked()
        assert all(stream.queued_bytes for stream in streams)
        assert Account(budget, "reader:1").responses.has_room(MIB)
