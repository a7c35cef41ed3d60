"""The places beyond a full queue."""

from __future__ import annotations

import pytest

from dualmode.errors import RpcError
from dualmode.rpc.reserve import Reserve


def test_a_client_regains_its_overflow_slots_as_the_full_queue_drains() -> None:
    """A queue of 128 has 2 overflow slots per client. `take` is passed how far the queue is over its limit."""
    reserve = Reserve(128)
    for excess, client in enumerate("aab"):
        reserve.take(client, excess)
    with pytest.raises(RpcError):
        reserve.take("a", 3)
    reserve.take("a", 2)
    with pytest.raises(RpcError):
        reserve.take("a", 3)


def test_the_overflow_slots_of_a_full_queue_are_limited_for_any_number_of_clients() -> None:
    """A queue of 128 has 32 overflow slots. `take` is passed how far the queue is over its limit."""
    reserve = Reserve(128)
    for excess in range(32):
        reserve.take(str(excess), excess)
    with pytest.raises(RpcError):
        reserve.take("another", 32)
