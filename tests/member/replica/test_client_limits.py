"""The limits on waiting requests, and the capacity that remains for other clients."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.member.replica.pending_requests import WAITING_PROPOSALS, WAITING_READS
from dualmode.rpc.local_calls import LocalCall
from tests.budgets import charged_peer, small_budget
from tests.member.cluster.group import outcome, running_group

PUT = pb.PutRequest(key=b"a").SerializeToString()
RANGE = pb.RangeRequest(key=b"a").SerializeToString()
TXN = pb.TxnRequest(success=[{"request_put": {"key": b"a"}}], failure=[{"request_range": {"key": b"a"}}])


def call_from(address: str) -> LocalCall:
    return LocalCall(peer=PeerIdentity(address, is_tls=False))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "message", "limit"),
    [
        ("put", PUT, WAITING_PROPOSALS),
        ("txn", TXN.SerializeToString(), WAITING_PROPOSALS),
        ("range", RANGE, WAITING_READS),
    ],
    ids=["put", "txn", "range"],
)
async def test_a_client_that_fills_a_queue_does_not_block_other_clients(
    tmp_path: Path, method: str, message: bytes, limit: int
) -> None:
    """Beyond `limit` waiting requests, each address gets a small allowance of `limit // 64` more."""
    async with running_group(tmp_path) as group:
        serve = getattr((await group.follower()).services.kv, method)
        flood = call_from("10.0.0.1:1")
        for _ in range(limit):
            serve(flood, message)
        for port in range(limit // 64):  # All connections of an address share one allowance.
            serve(call_from(f"10.0.0.1:{port}"), message)
        with pytest.raises(RpcError) as caught:
            serve(flood, message)
        assert caught.value == errors.TOO_MANY_REQUESTS
        flood.is_awaited = False
        for _ in range(100):
            serve(call_from("10.0.0.2:1"), message)


@pytest.mark.slow
async def test_writes_that_grow_after_their_admission_are_refused_at_the_ceiling(tmp_path: Path) -> None:
    """Like decompressed requests, these have no charge yet. Small writes still succeed."""
    message = pb.PutRequest(key=b"a", value=bytes(100_000)).SerializeToString()
    async with running_group(tmp_path) as group:
        member = await group.leader()
        peer = charged_peer(small_budget(100_000, 150_000))
        for _ in range(2):  # Completed writes are refunded.
            calls = [LocalCall(peer=peer) for _ in range(3)]
            for call in calls:
                member.services.kv.put(call, message)
            small = LocalCall(peer=peer)
            member.services.kv.put(small, PUT)
            outcomes = [await outcome(call) for call in (*calls, small)]
            assert [isinstance(found, bytes) for found in outcomes] == [True, True, False, True]
            assert outcomes[2] == errors.TOO_MANY_REQUESTS


@pytest.mark.slow
async def test_a_large_write_counts_against_its_own_connection_through_any_wrapper(tmp_path: Path) -> None:
    """The failure branch of this transaction is unsafe, so the service wraps its reply twice."""
    unsafe = [
        {"request_delete_range": {"key": b"a", "range_end": b"\0"}},
        {"request_put": {"key": b"k", "ignore_value": True}},
    ]
    request = pb.TxnRequest(success=[{"request_put": {"key": b"a", "value": bytes(100_000)}}], failure=unsafe)
    async with running_group(tmp_path) as group:
        member = await group.leader()
        peer = charged_peer(small_budget(100_000, 150_000))
        calls = [LocalCall(peer=peer) for _ in range(3)]
        for call in calls:
            member.services.kv.txn(call, request.SerializeToString())
        assert [isinstance(await outcome(call), bytes) for call in calls] == [True, True, False]
