"""What slow watchers cost the proxy's other clients."""

import gc
import tracemalloc
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.sharing.client_output import ClientOutput
from dualmode.proxy.sharing.spool import Spool, SpoolSpace
from dualmode.proxy.sharing.spooled_response import SpooledResponse, Step
from dualmode.rpc.grpc.framing import SharedMessage, frame
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.member.watch.fakes import FakeStream

MIB = 1 << 20
EVENTS = 5000
FRAMES, SHARED = frame(bytes(100)), SharedMessage(bytes(40), bytes(20_000))
with_any_event = pytest.mark.parametrize(
    "send",
    [lambda output: output.send_frames(FRAMES, 1), lambda output: output.send_shared(SHARED, b"\x10\x01")],
    ids=["small", "large"],
)


def stalled_output(budget, unsent_bytes=MIB):
    stream = SimpleNamespace(is_open=True, unsent_bytes=unsent_bytes, on_drained=lambda _: None)
    return ClientOutput(stream, budget, start_task=lambda _: None, on_drained=lambda: None)


@with_any_event
def test_a_backlog_takes_no_more_memory_than_it_is_charged(send):
    budget = MemoryBudget(0)
    output = stalled_output(budget)
    tracemalloc.start()
    try:
        for _ in range(EVENTS):
            send(output)
        taken_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0 < taken_bytes <= budget.standing.used_bytes


@pytest.mark.slow
@with_any_event
def test_a_backlog_does_not_lengthen_the_garbage_collections_that_stop_all_clients(send):
    output = stalled_output(MemoryBudget(0))
    gc.collect()
    before = len(gc.get_objects())
    for _ in range(EVENTS):
        send(output)
    gc.collect()
    assert len(gc.get_objects()) - before < EVENTS // 2


@pytest.mark.parametrize("event_bytes", [pytest.param(90, marks=pytest.mark.slow), 400, 5000])
def test_many_stalled_clients_are_paused_within_the_budget(event_bytes):
    """Others have taken all but 1 MiB of the memory for unread events. Each event is a client's own copy."""
    budget = MemoryBudget(128 * MIB)
    Account(budget, "other:1").standing.take(budget.spare_bytes)
    Account(budget, "other:2").responses.take(budget.responses.limit_bytes * 3 // 2 - MIB)
    outputs = [stalled_output(budget, unsent_bytes=1) for _ in range(20)]
    tracemalloc.start()
    try:
        while reading := [output for output in outputs if output.capacity_bytes >= 0]:
            for output in reading:
                output.send_frames(frame(bytes(event_bytes)), 1)
        taken_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert MIB // 2 < taken_bytes < MIB * 1.1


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
