"""A call that is given up never deletes a key with which its repetition holds the lock or the leadership."""

from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalClient
from tests.member.concurrency.client import MemberClient, UnaryCall

pytestmark = pytest.mark.parametrize("method", ["Lock", "Campaign"])


async def start_waiting(client: MemberClient, method: str, is_json: bool = False) -> UnaryCall:
    """Return a call with lease 2 that waits behind the holder, which has lease 1."""
    for lease in (1, 2):
        await client.call("LeaseGrant", ID=lease, TTL=60)
    await client.call(method, name=b"q", lease=1)
    call = client.start_call(method, name=b"q", lease=2)
    call.metadata.is_gateway = is_json
    await client.wait_for_keys(2)
    return call


async def settle(client: MemberClient) -> None:
    """Wait until the calls have reacted and their writes have been applied."""
    for _ in range(3):
        await trio.testing.wait_all_tasks_blocked()
        await client.call("DeleteRange", key=b"nothing")


async def expect_canceled(client: MemberClient, method: str, call: UnaryCall) -> None:
    with pytest.raises(RpcError) as caught:
        await client.response(method, call)
    assert caught.value == errors.REQUEST_CANCELED


async def test_a_half_closed_caller_leaves_the_queue_before_its_turn(client: MemberClient, method: str) -> None:
    call = await start_waiting(client, method, is_json=True)
    call.is_awaited = False
    await expect_canceled(client, method, call)
    assert await client.wait_for_keys(1) == [b"q/1"]


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_a_key_whose_turn_has_come_is_withdrawn_unless_a_repetition_has_adopted_it(
    client: MemberClient, method: str, is_repeated: bool
) -> None:
    first = await start_waiting(client, method)
    if is_repeated:
        repeated = client.start_call(method, name=b"q", lease=2)
        await settle(client)
    release = client.start_call("Txn", success=[{"request_delete_range": {"key": b"q/1"}}])
    first.disconnect()
    await client.response("Txn", release)
    if is_repeated:
        await client.response(method, repeated)
    await settle(client)
    assert await client.keys() == ([b"q/2"] if is_repeated else [])


async def test_a_canceled_repetition_leaves_the_queue_unless_its_turn_has_come(
    client: MemberClient, method: str
) -> None:
    """At its turn, the first call may be granted the lock by another member."""
    first = await start_waiting(client, method)
    repeated = client.start_call(method, name=b"q", lease=2)
    await settle(client)
    release = client.start_call("Txn", success=[{"request_delete_range": {"key": b"q/1"}}])
    repeated.disconnect()
    await client.response("Txn", release)
    await client.response(method, first)
    await client.call("LeaseGrant", ID=3, TTL=60)
    calls = [client.start_call(method, name=b"q", lease=3) for _ in range(2)]
    await settle(client)
    assert await client.keys() == [b"q/2", b"q/3"]
    for call in calls:
        call.disconnect()
    assert await client.wait_for_keys(1) == [b"q/2"]


async def test_a_repeated_call_takes_over_the_place(client: MemberClient, method: str) -> None:
    first = await start_waiting(client, method)
    [before] = (await client.call("Range", key=b"q/2")).kvs
    repeated = client.start_call(method, name=b"q", lease=2)
    await settle(client)
    first.disconnect()
    await settle(client)
    await client.call("Unlock", key=b"q/1")
    await client.response(method, repeated)
    assert (await client.call("Range", key=b"q/2")).kvs[0].create_revision == before.create_revision


async def test_a_repeated_call_enters_again_if_its_key_was_deleted(client: MemberClient, method: str) -> None:
    """The Put and the deletion stand for an earlier call at another member."""
    for lease in (1, 2):
        await client.call("LeaseGrant", ID=lease, TTL=60)
        await client.call("Put", key=b"q/%d" % lease, lease=lease)
    repeated = client.start_call(method, name=b"q", lease=2)
    await settle(client)
    await client.call("DeleteRange", key=b"q/2")
    await client.call("Unlock", key=b"q/1")
    await client.response(method, repeated)
    assert await client.keys() == [b"q/2"]


async def test_a_canceled_call_of_the_holder_does_not_release(client: MemberClient, method: str) -> None:
    await client.call("LeaseGrant", ID=1, TTL=60)
    await client.call(method, name=b"q", lease=1)
    client.start_call(method, name=b"q", lease=1).disconnect()
    await settle(client)
    assert await client.keys() == [b"q/1"]


async def test_a_waiter_whose_key_was_deleted_fails(client: MemberClient, method: str) -> None:
    call = await start_waiting(client, method)
    await client.call("DeleteRange", key=b"q/2")
    await client.call("Unlock", key=b"q/1")
    with pytest.raises(RpcError) as caught:
        await client.response(method, call)
    assert caught.value.message == {"Lock": "mutex: session is expired", "Campaign": "election: not leader"}[method]


async def test_a_call_that_is_canceled_before_it_enters_leaves_another_call_alone(
    client: MemberClient, method: str
) -> None:
    waiting = await start_waiting(client, method)
    client.start_call(method, name=b"q", lease=2).disconnect()
    await settle(client)
    await client.call("Unlock", key=b"q/1")
    await client.response(method, waiting)
    assert await client.keys() == [b"q/2"]


async def test_a_waiter_does_not_take_a_later_key_of_the_same_name_for_its_own(
    client: MemberClient, method: str
) -> None:
    call = await start_waiting(client, method)
    await client.call("DeleteRange", key=b"q/2")
    for key in (b"q/3", b"q/2"):
        await client.call("Put", key=key)
    await client.call("Unlock", key=b"q/1")
    with pytest.raises(RpcError):
        await client.response(method, call)


async def test_a_key_that_is_withdrawn_during_its_adoption_is_created_again(
    client: MemberClient, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Put and the deletion stand for an earlier call at another member."""
    await client.call("LeaseGrant", ID=1, TTL=60)
    await client.call("Put", key=b"q/1", lease=1)
    txn = LocalClient.txn

    async def txn_then_withdrawal(self: LocalClient, request: Any) -> Any:
        monkeypatch.setattr(LocalClient, "txn", txn)
        response = await txn(self, request)
        await client.call("DeleteRange", key=b"q/1")
        return response

    monkeypatch.setattr(LocalClient, "txn", txn_then_withdrawal)
    await client.call(method, name=b"q", lease=1)
    assert await client.keys() == [b"q/1"]


async def test_the_holder_asks_again_without_a_write(client: MemberClient, method: str) -> None:
    await client.call("LeaseGrant", ID=1, TTL=60)
    for _ in range(2):
        await client.call(method, name=b"q", lease=1)
    assert (await client.call("Range", key=b"q/1")).kvs[0].version == 1
