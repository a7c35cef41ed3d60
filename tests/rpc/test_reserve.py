"""The places beyond a full queue."""

from __future__ import annotations

import pytest

from dualmode.errors import RpcError
from dualmode.rpc.reserve import Reserve


def test_a_clients_share_of_the_reserve_is_returned_as_the_queue_drains() -> None:
    reserve = Reserve(128)
    for excess, client in enumerate("aab"):
        reserve.take(client, excess)
    with pytest.raises(RpcError):
        reserve.take("a", 3)
    reserve.take("a", 2)
    with pytest.raises(RpcError):
        reserve.take("a", 3)


def test_the_reserve_is_bounded_for_any_number_of_clients() -> None:
    reserve = Reserve(128)
    for excess in range(32):
        reserve.take(str(excess), excess)
    with pytest.raises(RpcError):
        reserve.take("another", 32)
