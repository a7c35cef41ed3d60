"""Every method waits for a quorum, unless it is listed here as serving a member's own state."""

from pathlib import Path

import pytest
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.rpc.calls import Kind
from dualmode.rpc.local_calls import LocalCall
from tests.member.cluster.group import outcome, running_group

#: These respond without a quorum. All but Outcome and PrefixUsage, which etcd lacks, do so in etcd too.
LOCAL = {"Defragment", "Hash", "HashKV", "LeaseLeases", "Outcome", "PrefixUsage", "Status"}
#: One request for each way in which a method reads. Other methods get an empty request.
REQUESTS = {
    "Range": [pb.RangeRequest(key=b"a"), pb.RangeRequest(key=b"a", range_end=b"b")],
    "Txn": [
        pb.TxnRequest(success=[{"request_range": {"key": b"a"}}]),
        pb.TxnRequest(success=[{"request_range": {"key": b"a", "range_end": b"b"}}]),
    ],
    "MemberList": [pb.MemberListRequest(linearizable=True)],
}


@pytest.mark.slow
async def test_a_partitioned_leader_responds_only_to_the_listed_methods(tmp_path: Path) -> None:
    """A handler that reads the store without `PendingRequests.when_readable` responds too, and fails this test."""
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        group.isolate(leader)
        calls = []
        for method in leader.methods():
            if method.kind is Kind.UNARY:
                for request in REQUESTS.get(method.name, [method.request()]):
                    call = LocalCall()
                    calls.append((method.name, call))
                    try:
                        method.handler(call, request.SerializeToString())
                    except RpcError as error:
                        call.fail(error)
        for name, call in calls:
            if name in LOCAL:
                await outcome(call)
        await trio.testing.wait_all_tasks_blocked()
        outcomes = [(name, await outcome(call)) for name, call in calls if call.is_over]
    assert {name for name, found in outcomes if isinstance(found, bytes)} == LOCAL
