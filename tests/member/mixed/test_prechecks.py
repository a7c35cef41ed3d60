"""Requests that etcd members would apply but dualmode would refuse never reach the log."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.server import MemberServer
from dualmode.member.state import missing_checks, requests
from dualmode.member.state.alarms import CORRUPT, NOSPACE
from dualmode.member.state.kv.transaction import RANGE, TXN, parse_transaction
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.rpc.metadata import CallMetadata
from tests.member.auth.harness import MESSAGE_NAMES, password_hash
from tests.member.harness import running_member, submit
from tests.rpc.calling import call_unary


def in_txn(**operation: Any) -> Any:
    return pb.TxnRequest(success=[pb.RequestOp(**operation)])


MISSING_CHECKS = (
    missing_checks.NESTED_PERMISSIONS
    | missing_checks.PUT_PERMISSIONS
    | missing_checks.NESTED_SPACE
    | missing_checks.ALARM_TYPES
    | missing_checks.PERMISSIONS_UNDER_ALARM
    | missing_checks.RANGES
)
NESTED_PUT = in_txn(request_txn=in_txn(request_put=pb.PutRequest(key=b"x")))


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[MemberServer]:
    """A member whose log records the missing checks of an etcd 3.5.1 peer."""
    async with running_member(tmp_path) as running:
        request_id, reply = 5, AwaitableReply()
        data = missing_checks.encode(MISSING_CHECKS, request_id)
        running.replica.pending.propose_encoded(data, request_id, MISSING_CHECKS, reply)
        await reply.result()
        yield running


async def txn(member: MemberServer, request: Any, token: str = "") -> Any:
    metadata = CallMetadata(((b"token", token.encode()),) if token else ())
    return pb.TxnResponse.FromString(await call_unary(member.services.kv.txn, request.SerializeToString(), metadata))


async def rejection_of(member: MemberServer, request: Any, token: str = "") -> RpcError:
    """Return the error of a transaction, and assert that it did not reach the log."""
    before = member.opened.store.applied_index
    with pytest.raises(RpcError) as caught:
        await txn(member, request, token)
    assert member.opened.store.applied_index == before
    return caught.value


async def test_a_nested_put_under_a_nospace_alarm_is_rejected_before_the_raft_log(member: MemberServer) -> None:
    """The cluster has an old etcd member that would apply this put, so it must be refused before it is proposed."""
    await txn(member, NESTED_PUT)
    await submit(member, pb.AlarmRequest(action=1, memberID=7, alarm=NOSPACE))
    assert await rejection_of(member, NESTED_PUT) == errors.NO_SPACE


async def test_no_write_is_proposed_while_the_members_data_differs(tmp_path):
    async with running_member(tmp_path) as member:
        await submit(member, pb.AlarmRequest(action=1, memberID=7, alarm=CORRUPT))
        index = member.store.applied_index
        for method, request in (
            (member.services.kv.put, pb.PutRequest(key=b"x")),
            (member.services.kv.txn, NESTED_PUT),
            (member.services.kv.delete_range, pb.DeleteRangeRequest(key=b"x")),
            (member.services.kv.compact, pb.CompactionRequest(revision=1)),
            (member.services.lease.grant, pb.LeaseGrantRequest(TTL=9)),
            (member.services.lease.revoke, pb.LeaseRevokeRequest(ID=9)),
        ):
            with pytest.raises(RpcError, match="corrupt cluster"):
                await call_unary(method, request.SerializeToString())
        assert member.store.applied_index == index


@pytest.mark.parametrize("alarm", [9, -1])
async def test_an_alarm_type_that_crashes_etcd_members_is_rejected(member: MemberServer, alarm: int) -> None:
    unknown = pb.AlarmRequest(action=1, memberID=7, alarm=alarm).SerializeToString()
    with pytest.raises(RpcError, match="unknown type of alarm"):
        await call_unary(member.services.maintenance.alarm, unknown)


async def log_in(member: MemberServer, name: str) -> str:
    request = pb.AuthenticateRequest(name=name, password="pw")
    response = await call_unary(member.services.auth.authenticate, request.SerializeToString())
    return str(pb.AuthenticateResponse.FromString(response).token)


async def test_a_nested_put_without_permission_is_rejected_before_the_raft_log(member: MemberServer) -> None:
    for kind, fields in (
        (requests.AUTH_USER_ADD, {"name": "root", "hashedPassword": password_hash("pw")}),
        (requests.AUTH_USER_GRANT_ROLE, {"user": "root", "role": "root"}),
        (requests.AUTH_USER_ADD, {"name": "guest", "hashedPassword": password_hash("pw")}),
        (requests.AUTH_ENABLE, {}),
    ):
        await submit(member, getattr(pb, MESSAGE_NAMES[kind] + "Request")(**fields))
    root, guest = [await log_in(member, name) for name in ("root", "guest")]
    assert await rejection_of(member, NESTED_PUT, guest) == errors.PERMISSION_DENIED
    assert (await txn(member, NESTED_PUT, root)).header.revision == 2
    delete = pb.DeleteRangeRequest(key=b"x").SerializeToString()
    with pytest.raises(RpcError, match="permission denied"):
        await call_unary(member.services.kv.delete_range, delete, CallMetadata(((b"token", guest.encode()),)))


async def test_ranges_in_a_write_transaction_fail_on_all_members_or_none(member: MemberServer) -> None:
    """A range at an explicit revision is logged inside a nested Txn, so that etcd members treat it the same way."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"x"))

    def with_range(revision: int) -> Any:
        return pb.TxnRequest(success=[put, pb.RequestOp(request_range=pb.RangeRequest(key=b"x", revision=revision))])

    logged: list[Any] = []
    apply = member.applier.effects[requests.TXN]
    member.applier.effects[requests.TXN] = lambda transaction: logged.append(transaction) or apply(transaction)
    assert (await txn(member, with_range(0))).responses[1].response_range.count == 1
    read = await txn(member, with_range(2))
    assert [response.WhichOneof("response") for response in read.responses] == ["response_put", "response_range"]
    assert read.responses[1].response_range.kvs[0].mod_revision == 2
    with pytest.raises(RpcError) as caught:
        await txn(member, with_range(1000))
    assert caught.value == errors.FUTURE_REVISION
    assert [transaction.success[1].kind for transaction in logged] == [RANGE, TXN, TXN]


@pytest.mark.plain
async def test_a_lagging_member_catches_up_before_it_rejects_a_write_because_of_an_alarm(member: MemberServer) -> None:
    """The member may not have applied the entry that disarms the alarm yet."""
    alarms, pending = member.state.alarms, member.replica.pending
    await submit(member, pb.AlarmRequest(action=1, memberID=7, alarm=NOSPACE))
    pending.can_read_now = False
    waiting: list[Any] = []
    pending.when_readable = lambda respond, reply: waiting.append(respond)  # type: ignore[method-assign]
    reply = AwaitableReply()
    arguments = NESTED_PUT.SerializeToString(), parse_transaction(NESTED_PUT), reply
    member.calls.prechecks.propose(*arguments)
    [recheck] = waiting
    with pytest.raises(RpcError, match="space"):
        recheck()
    alarms._raised.clear()
    recheck()
    assert pb.TxnResponse.FromString(await reply.result()).succeeded
