"""What the backlog of a slow client costs the proxy's other clients."""

import gc
import tracemalloc
from types import SimpleNamespace

import pytest

from dualmode.proxy.sharing.client_output import ClientOutput
from dualmode.rpc.grpc.framing import SharedMessage, frame
from dualmode.runtime.memory_budget import MemoryBudget

EVENTS = 5000
FRAMES, SHARED = frame(bytes(100)), SharedMessage(bytes(40), bytes(20_000))
with_any_event = pytest.mark.parametrize(
    "send",
    [lambda output: output.send_frames(FRAMES, 1), lambda output: output.send_shared(SHARED, b"\x10\x01")],
    ids=["small", "large"],
)


def stalled_output(budget):
    stream = SimpleNamespace(
        is_open=True, unsent_bytes=1 << 20, on_drained=lambda _: None, send_frames=pytest.fail, send_shared=pytest.fail
    )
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


@with_any_event
def test_a_backlog_does_not_lengthen_the_garbage_collections_that_stop_all_clients(send):
    output = stalled_output(MemoryBudget(0))
    gc.collect()
    before = len(gc.get_objects())
    for _ in range(EVENTS):
        send(output)
    gc.collect()
    assert len(gc.get_objects()) - before < EVENTS // 2
