"""The Lock service: one holder at a time, in arrival order, skipping departed callers and expired leases."""

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.errors import Code, RpcError
from tests.member.concurrency.client import MemberClient


async def test_a_free_lock_is_acquired_immediately(client: MemberClient) -> None:
    await client.call("LeaseGrant", ID=0xAB, TTL=60)
    response = await client.call("Lock", name=b"m", lease=0xAB)
    assert response.key == b"m/ab"
    assert response.header.revision == 2
    assert response.header.member_id == client.member.opened.member_id
    kv = (await client.call("Range", key=b"m/ab")).kvs[0]
    assert (kv.lease, kv.value) == (0xAB, b"")


async def test_a_lease_is_granted_if_the_request_has_none(client: MemberClient) -> None:
    response = await client.call("Lock", name=b"m")
    (lease,) = (await client.call("LeaseLeases")).leases
    assert response.key == b"m/%x" % lease.ID
    time_to_live = await client.call("LeaseTimeToLive", ID=lease.ID, keys=True)
    assert (time_to_live.grantedTTL, list(time_to_live.keys)) == (60, [response.key])


async def test_the_holder_may_lock_again(client: MemberClient) -> None:
    await client.call("LeaseGrant", ID=1, TTL=60)
    first = await client.call("Lock", name=b"m", lease=1)
    assert await client.call("Lock", name=b"m", lease=1) == first


async def test_waiters_acquire_the_lock_in_arrival_order(client: MemberClient) -> None:
    for lease in (3, 2, 1):
        await client.call("LeaseGrant", ID=lease, TTL=60)
    assert (await client.call("Lock", name=b"m", lease=3)).key == b"m/3"
    second = client.start_call("Lock", name=b"m", lease=2)
    await client.wait_for_keys(2)
    third = client.start_call("Lock", name=b"m", lease=1)
    await client.wait_for_keys(3)
    await client.call("Unlock", key=b"m/3")
    assert (await client.response("Lock", second)).key == b"m/2"
    assert not third.is_over
    await client.call("LeaseRevoke", ID=2)
    response = await client.response("Lock", third)
    assert response.key == b"m/1"
    assert response.header.revision == client.member.opened.store.revision


async def test_a_canceled_waiter_does_not_unblock_later_waiters(client: MemberClient) -> None:
    await client.call("Lock", name=b"m")
    second = client.start_call("Lock", name=b"m")
    await client.wait_for_keys(2)
    third = client.start_call("Lock", name=b"m")
    keys = await client.wait_for_keys(3)
    second.disconnect()
    remaining = await client.wait_for_keys(2)
    assert not third.is_over
    await client.call("Unlock", key=remaining[0])
    assert (await client.response("Lock", third)).key == keys[2]


@pytest.mark.parametrize(("method", "release_method"), [("Lock", "Unlock"), ("Campaign", "DeleteRange")])
async def test_the_lock_is_not_granted_to_a_client_that_has_disconnected(
    client: MemberClient, method: str, release_method: str
) -> None:
    """An HTTP/1.1 connection may still be half open after the client has left, so the call keeps running."""
    await client.call(method, name=b"m")
    (first,) = await client.keys()
    second = client.start_call(method, name=b"m")
    await client.wait_for_keys(2)
    third = client.start_call(method, name=b"m")
    *_, last = await client.wait_for_keys(3)
    second.is_awaited = False
    await client.call(release_method, key=first)
    await client.response(method, third)
    assert await client.keys() == [last]
    with pytest.raises(RpcError) as caught:
        await second.result()
    assert caught.value == errors.REQUEST_CANCELED


async def test_a_caller_canceled_while_enqueuing_leaves_no_key(client: MemberClient) -> None:
    client.start_call("Lock", name=b"m").disconnect()  # before it has a lease
    holder = await client.call("Lock", name=b"m")
    await client.call("LeaseGrant", ID=7, TTL=60)
    store, pending = client.member.store, client.member.replica.pending
    before = store.revision
    call = client.start_call("Lock", name=b"m", lease=7)
    with trio.fail_after(20):
        while not pending.pending_proposals and store.revision == before:
            await trio.lowlevel.checkpoint()
        call.disconnect()
        while store.revision < before + 2:  # its key is created, then deleted
            await trio.testing.wait_all_tasks_blocked()
    assert await client.keys() == [holder.key]


async def test_a_waiter_fails_if_its_lease_expires(client: MemberClient) -> None:
    holder = await client.call("Lock", name=b"m")
    await client.call("LeaseGrant", ID=7, TTL=60)
    waiting = client.start_call("Lock", name=b"m", lease=7)
    await client.wait_for_keys(2)
    await client.call("LeaseRevoke", ID=7)
    await client.call("Unlock", key=holder.key)
    with pytest.raises(RpcError) as caught:
        await client.response("Lock", waiting)
    assert caught.value == RpcError(Code.UNKNOWN, "mutex: session is expired")


async def test_errors_match_etcd(client: MemberClient) -> None:
    assert await client.expect_error("Lock", name=b"m", lease=9) == RpcError(
        Code.UNKNOWN, errors.LEASE_NOT_FOUND.message
    )
    assert await client.expect_error("Unlock") == RpcError(Code.UNKNOWN, errors.EMPTY_KEY.message)
    assert (await client.call("Unlock", key=b"nothing")).header.revision == 1


async def test_a_compaction_does_not_interrupt_a_waiter(client: MemberClient) -> None:
    holder = await client.call("Lock", name=b"m")
    waiting = client.start_call("Lock", name=b"m")
    await client.wait_for_keys(2)
    for _ in range(3):
        await client.call("Put", key=b"other")
    await client.call("Compact", revision=client.member.opened.store.revision, physical=True)
    assert not waiting.is_over
    await client.call("Unlock", key=holder.key)
    await client.response("Lock", waiting)
